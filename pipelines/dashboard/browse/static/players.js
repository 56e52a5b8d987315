// The Review page's videos, which all play at once, and the marks of where and when to look in them.
import { element } from "../../common/static/dom.js";
import { videoLink } from "./links.js";
import { clips, grid } from "./state.js";
import { onTile } from "./tiles.js";

const players = new Map(); // by tile
let loading = Promise.resolve(); // one video at a time, so that answers always find a free connection

const percent = (fraction) => `${100 * fraction}%`;

function marksOf(clip, video) {
  const place = element("div", { className: "suspects" }), moments = element("div", { className: "moments" });
  const playhead = element("b", {}), suspects = clip.suspects ?? [];
  if (clip.size) place.style.setProperty("--shape", clip.size[0] / clip.size[1]);
  for (const [left, top, right, bottom, start, end] of suspects) {
    place.append(element("i", { style: `inset: ${[top, 1 - right, 1 - bottom, left].map(percent).join(" ")}` }));
    moments.append(element("i", { style: `left: ${percent(start / clip.duration)}; right: ${percent(1 - end / clip.duration)}` }));
  }
  moments.append(playhead);
  video.ontimeupdate = () => {
    playhead.style.left = percent(video.currentTime / clip.duration);
    suspects.forEach(([, , , , start, end], i) => { place.children[i].hidden = video.currentTime < start || video.currentTime > end; });
  };
  return [place, moments];
}

function addPlayer(tile, clip) {
  const video = element("video", { muted: true, loop: true, playsInline: true });
  const player = element("div", {}, video, ...marksOf(clip, video));
  video.onerror = () => player.append(element("span", { className: "pill unplayable" }, "cannot be played"));
  tile.querySelector(".tags").before(player);
  players.set(tile, video);
  loading = loading.then(async () => {
    if (!video.isConnected) return;
    const file = await (await fetch(videoLink(onTile(clip)))).blob();
    if (video.isConnected) video.src = URL.createObjectURL(file);
  }).catch(video.onerror);
}

// The tiles from `first` to `end` get their videos, and those of them that are visible play.
export function playTiles(first, end) {
  const tiles = [...grid.children].slice(first, end);
  for (const [tile, video] of players) {
    if (tiles.includes(tile)) continue;
    URL.revokeObjectURL(video.src);
    video.parentElement.remove();
    players.delete(tile);
  }
  for (const tile of tiles) {
    if (!players.has(tile)) addPlayer(tile, clips[tile.dataset.index]);
    if (tile.hidden) players.get(tile).pause();
    else players.get(tile).play().catch(() => {});
    players.get(tile).autoplay = !tile.hidden;
  }
}

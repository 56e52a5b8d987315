// The Browse page's grid: a tile for each clip, and the video that plays in one of them.
import { $, element } from "../../common/static/dom.js";
import { emit } from "./events.js";
import { isReview, thumbnail, videoLink } from "./links.js";
import { isSelected } from "./selection.js";
import { clips, grid, view } from "./state.js";
import { hasFailed, textOf } from "./unsaved.js";
import { fileName, span, verdictOf } from "./words.js";

export const stateOf = (clip) => clip.choice || clip.look;

// All that the clip's loss mask covers in any frame.
function maskOf({ mask }) {
  const svg = $("mask").cloneNode(true);
  svg.removeAttribute("id");
  svg.setAttribute("viewBox", mask.view);
  svg.firstElementChild.setAttribute("d", mask.path);
  return svg;
}

// In the review queue, a cropped clip is shown whole, and what the crop cuts off is shaded.
export const onTile = (clip) => ({ ...clip, ...clip.whole });

function cropOf({ size: [wide, high], box: [x, y, width, height] }) {
  const svg = $("tile-crop").content.firstElementChild.cloneNode(true);
  svg.setAttribute("viewBox", `0 0 ${wide} ${high}`);
  svg.firstElementChild.setAttribute("d", `M0 0H${wide}V${high}H0ZM${x} ${y}v${height}h${width}v${-height}Z`);
  for (const [name, value] of Object.entries({ x, y, width, height })) svg.lastElementChild.setAttribute(name, value);
  return svg;
}

export function makeTile(clip, index) {
  const frame = element("div", { className: "frame" }, element("span", { className: "check" }));
  if (clip.image) frame.append(element("img", { src: thumbnail(onTile(clip)), alt: "", draggable: false, onerror: (event) => event.target.remove() }));
  frame.append(
    element("div", { className: "over tags" }),
    ...(onTile(clip).mask ? [maskOf(onTile(clip))] : []),
    ...(clip.whole?.box ? [cropOf(onTile(clip))] : []),
    element("div", { className: "over" }, element("span", { className: "pill why" }), element("span", { className: "pill value" }, clip.badge)),
  );
  const source = element("a", { href: `?source=${clip.source}`, title: `Timeline of ${clip.uri}`, tabIndex: -1 }, fileName(clip.uri));
  const origin = element("div", { className: "origin" }, source, element("span", {}, span(clip.start, clip.duration)));
  const text = element("div", { className: "text" }, element("div", { className: "caption" }), origin);
  if (isReview()) text.prepend(frame.lastChild); // the verdict must not hide subtitles
  const tile = element("div", { className: "tile", role: "option", tabIndex: index ? -1 : 0 }, frame, text);
  Object.assign(tile.dataset, { clip: clip.id, index });
  return tile;
}

// A correction changes a clip's image and times, and after a split or join other clips have these places.
export function replaceTile(clip, index) {
  const old = clips[index], tile = grid.children[index];
  const look = (each) => JSON.stringify([each.id, each.start, each.duration, each.media ?? "", each.mask?.path, each.whole]);
  if (!old || look(old) === look(clip)) return;
  const made = Object.assign(makeTile(clip, index), { className: tile.className, tabIndex: tile.tabIndex });
  const hadFocus = tile === document.activeElement;
  clips[index] = clip;
  tile.replaceWith(made);
  if (hadFocus) made.focus({ preventScroll: true });
}

function answerPills(clip) {
  const answer = view?.concept?.answers[clip.id];
  return answer === undefined ? [] : [element("span", { className: `pill ${answer ? "yes" : "no"}` }, answer ? "yes" : "no")];
}

export function drawTile(index) {
  const clip = clips[index], tile = grid.children[index], caption = tile.querySelector(".caption");
  tile.dataset.state = stateOf(clip);
  tile.ariaSelected = isSelected(clip);
  const why = tile.querySelector(".why");
  why.textContent = why.title = verdictOf(clip) || (clip.repair ?? "");
  why.classList.toggle("repair", !verdictOf(clip));
  tile.querySelector(".tags").replaceChildren(...answerPills(clip), ...clip.tags.map((tag) => element("span", { className: "pill" }, tag)));
  caption.textContent = caption.title = (clip.details && textOf(clip, "caption")) ?? "";
  caption.classList.toggle("edited", caption.textContent !== (clip.details?.caption.original ?? ""));
  tile.classList.toggle("failed", hasFailed(clip));
  if (caption.textContent) grid.classList.add("captioned");
  emit("tile drawn", index);
}

// One video element moves from tile to tile: a browser has only so many decoders and connections.
export const preview = element("video", { muted: true, loop: true, playsInline: true });
export function play(tile) {
  if (isReview()) return;
  if (tile?.classList.contains("open")) tile = null; // it plays in the editor
  if (tile?.contains(preview)) return;
  preview.remove();
  preview.removeAttribute("src");
  preview.load();
  for (const part of $("timeline").querySelectorAll("a")) part.classList.toggle("here", part.dataset.clip === tile?.dataset.clip);
  if (!tile) return;
  preview.src = videoLink(clips[tile.dataset.index]);
  tile.querySelector(".tags").before(preview);
  preview.play().catch(() => {});
}

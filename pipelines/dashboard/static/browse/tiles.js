// The Browse page's grid: a tile for each clip, and the video that plays in one of them.
import { $, element } from "../dom.js";
import { answerPills } from "./concepts.js";
import { media, thumbnail } from "./links.js";
import { drawAnswers, isReview } from "./review.js";
import { hasFailed } from "./saving.js";
import { isSelected } from "./selection.js";
import { textOf } from "./texts.js";
import { clips } from "./view.js";
import { fileName, span, verdictOf } from "./words.js";

export const grid = $("grid");
export const stateOf = (clip) => clip.choice || clip.look;

// All that the clip's loss mask covers in any frame.
function maskOf({ mask }) {
  const svg = $("mask").cloneNode(true);
  svg.removeAttribute("id");
  svg.setAttribute("viewBox", mask.view);
  svg.firstElementChild.setAttribute("d", mask.path);
  return svg;
}

export function makeTile(clip, index) {
  const frame = element("div", { className: "frame" }, element("span", { className: "check" }));
  if (clip.image) frame.append(element("img", { src: thumbnail(clip), alt: "", draggable: false, onerror: (event) => event.target.remove() }));
  frame.append(
    element("div", { className: "over tags" }),
    ...(clip.mask ? [maskOf(clip)] : []),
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
  if (!old || ["id", "start", "duration"].every((key) => old[key] === clip[key]) && (old.media ?? "") === (clip.media ?? "") && old.mask?.path === clip.mask?.path) return;
  const made = Object.assign(makeTile(clip, index), { className: tile.className, tabIndex: tile.tabIndex });
  const hadFocus = tile === document.activeElement;
  clips[index] = clip;
  tile.replaceWith(made);
  if (hadFocus) made.focus({ preventScroll: true });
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
  drawAnswers(index);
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
  preview.src = media(clips[tile.dataset.index], "mp4");
  tile.querySelector(".tags").before(preview);
  preview.play().catch(() => {});
}

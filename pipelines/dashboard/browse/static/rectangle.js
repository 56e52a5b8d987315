// The rectangle on the open clip: its crop, or the crop or box that is being dragged.
import { $ } from "../../common/static/dom.js";

export let dragged = null; // the rectangle under the pointer: x, y, width, height
export let boxing = null; // while a drag draws a box and no crop: the options of `startBox`

export function setDragged(box) {
  dragged = box;
}

export function setBoxing(options) {
  boxing = options;
}

export function forgetDragged() {
  dragged = boxing = null;
}

export function drawRectangle(footage) {
  const [x, y, width, height] = dragged ?? (boxing ? [0, 0, ...footage.size] : footage.box), [wide, high] = footage.size;
  const outline = ([left, top, right, bottom]) => `M${left * wide} ${top * high}H${right * wide}V${bottom * high}H${left * wide}Z`;
  $("found").setAttribute("d", boxing ? footage.overlays.map(outline).join("") : "");
  $("draw-box").ariaPressed = Boolean(boxing);
  const handles = [[0, 0], [0, 1], [1, 0], [1, 1], [0.5, 0], [0.5, 1], [0, 0.5], [1, 0.5]];
  $("crop").setAttribute("viewBox", `0 0 ${wide} ${high}`);
  $("crop").firstElementChild.setAttribute("d", `M0 0H${wide}V${high}H0ZM${x} ${y}v${height}h${width}v${-height}Z`);
  for (const [name, value] of Object.entries({ x, y, width, height })) $("crop").lastElementChild.setAttribute(name, value);
  $("corners").setAttribute("d", handles.slice(footage.crop === "manual" ? 0 : 4).map(([i, j]) => `M${x + i * width} ${y + j * height}h0`).join(""));
  $("crop-size").textContent = `${width}×${height}`;
}

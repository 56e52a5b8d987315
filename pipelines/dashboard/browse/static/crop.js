// Dragging the open clip's crop rectangle. Points and sides are in pixels of the stored frame; sides are left, top, right, bottom.
import { clamp } from "../../common/static/clamp.js";
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { correct, drag, drawEditor, footage, onStored, showsStored } from "./editor.js";
import { inOrder, steps } from "./order.js";
import { boxing, dragged, drawRectangle, forgetDragged, setDragged } from "./rectangle.js";
import { allowed } from "./saving.js";
import { toast } from "./toast.js";
import { asFractions, askBoxScope } from "./videos.js";

const HANDLE_PX = 10, SMALLEST_CROP_PX = 16;

const even = (value) => 2 * Math.round(value / 2); // for 4:2:0
const isCrop = (box) => Math.min(box[2], box[3]) >= SMALLEST_CROP_PX;

// Width over height; null if the rectangle may have any shape.
function lockedAspect() {
  const chosen = $("aspect").value;
  if (!chosen || boxing) return null;
  const [width, height] = chosen === "frame" ? footage.size : chosen.split(":");
  return width / height;
}

// Where the pointer is, which sides it holds, and what a drag from there does. A rectangle that nobody drew often lies
// on the frame's edge, where a new one must be able to start: only the handles in the middle of its sides resize it.
function grip(event) {
  const toFrame = $("crop").getScreenCTM().inverse(), { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(toFrame);
  const [left, top, width, height] = footage.box, sides = [left, top, left + width, top + height], near = HANDLE_PX * toFrame.a;
  const isInside = !boxing && x > sides[0] - near && x < sides[2] + near && y > sides[1] - near && y < sides[3] + near;
  const held = sides.map((side, i) => isInside && Math.abs([x, y][i % 2] - side) < near);
  const isAtMiddle = Math.abs(x - left - width / 2) < near || Math.abs(y - top - height / 2) < near;
  const isManual = footage.crop === "manual";
  const kind = held.some(Boolean) && (isManual || isAtMiddle) ? "resize" : isInside && isManual ? "move" : "draw";
  return { point: [x, y].map((each, axis) => clamp(each, 0, footage.size[axis])), sides, held, kind };
}

// The rectangle from `fixed` to `pointer`. Along an axis that is not `free`, it keeps its extent, or with a locked
// aspect ratio its middle.
function stretched(fixed, pointer, free) {
  const { size, box } = footage, aspect = lockedAspect(), axes = [0, 1];
  const isBackwards = axes.map((axis) => pointer[axis] < fixed[axis]);
  let extent = axes.map((axis) => (free[axis] ? Math.abs(pointer[axis] - fixed[axis]) : box[axis + 2]));
  if (aspect) {
    const room = axes.map((axis) => (!free[axis] ? size[axis] : isBackwards[axis] ? fixed[axis] : size[axis] - fixed[axis]));
    const wanted = Math.max(free[0] ? extent[0] : 0, free[1] ? extent[1] * aspect : 0);
    const width = Math.min(wanted, room[0], room[1] * aspect);
    extent = [width, width / aspect];
  }
  const start = (axis) => {
    if (!free[axis]) return box[axis] + (box[axis + 2] - extent[axis]) / 2;
    return isBackwards[axis] ? fixed[axis] - extent[axis] : fixed[axis];
  };
  return insideFrame(axes.map(start), extent);
}

function insideFrame(corner, extent) {
  const lengths = extent.map((length, axis) => Math.min(even(length), footage.size[axis]));
  return [...corner.map((start, axis) => clamp(even(start), 0, footage.size[axis] - lengths[axis])), ...lengths];
}

function saveRectangle(box) {
  correct({ action: "crop", rectangle: asFractions(box) });
  Object.assign(footage, { box, crop: "manual" });
  drawEditor();
}

function dragRectangle(event) {
  if (!showsStored || event.button || steps.length || !SETTINGS.mayChange) return;
  const { point, sides, held, kind } = grip(event), axes = [0, 1];
  const opposite = axes.map((axis) => sides[held[axis] ? axis + 2 : axis]);
  const resized = (now) => stretched(opposite, now, axes.map((axis) => held[axis] || held[axis + 2]));
  const moved = (to) => {
    const now = grip(to).point;
    if (kind === "move") setDragged(insideFrame(axes.map((axis) => sides[axis] + now[axis] - point[axis]), footage.box.slice(2)));
    else setDragged(kind === "resize" ? resized(now) : stretched(point, now, [true, true]));
    const isPulled = Math.hypot(now[0] - point[0], now[1] - point[1]) >= 2 * SMALLEST_CROP_PX;
    if (kind === "draw" && !isCrop(dragged) && isPulled && held.some(Boolean)) setDragged(resized(now)); // straight inwards
    drawRectangle(footage);
  };
  drag(event, moved, () => {
    const box = dragged;
    if (boxing && box?.[2] && box[3]) return askBoxScope(box, () => { forgetDragged(); drawEditor(); });
    setDragged(null);
    if (box && isCrop(box)) return saveRectangle(box);
    if (box && !boxing) toast(`a crop is at least ${SMALLEST_CROP_PX} px on each side`, { bad: true });
    drawEditor();
  });
}

// The largest rectangle of the locked shape in the middle of the present one.
function fitToAspect() {
  const aspect = lockedAspect(), [x, y, width, height] = footage.box;
  if (!aspect || !allowed()) return;
  const wide = Math.min(width, height * aspect), high = wide / aspect;
  const box = insideFrame([x + (width - wide) / 2, y + (height - high) / 2], [wide, high]);
  if (isCrop(box) && String(box) !== String(footage.box)) saveRectangle(box);
}

function showCursor(event) {
  if (event.buttons) return;
  if (!showsStored) {
    $("stage").style.cursor = "";
    return;
  }
  const { held: [left, top, right, bottom], kind } = grip(event);
  const compass = (top ? "n" : bottom ? "s" : "") + (left ? "w" : right ? "e" : "");
  $("stage").style.cursor = { draw: "crosshair", move: "move", resize: `${compass}-resize` }[kind];
}

export function startCropping() {
  $("stage").onpointerdown = dragRectangle;
  $("stage").addEventListener("pointermove", showCursor);
  $("aspect").onchange = () => {
    $("aspect").blur(); // the next key is the editor's
    inOrder(() => onStored(fitToAspect));
  };
}

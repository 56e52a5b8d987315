// What the Browse page shows: the result, its clips, the current clip and the open one.
import { $ } from "../../common/static/dom.js";

export const grid = $("grid");
export let view = null; // the server's summary of the result
export let columns = [];
export let clips = []; // those with a tile, in the grid's order
export let current = 0; // the index of the tile that keys act on
export let opened = null, openedId = null, openedClip = null; // the clip in the inspector: its tile's index, its id, itself

export function clearView() {
  [view, clips, current] = [null, [], 0];
  grid.replaceChildren();
}

export function setView(summary) {
  view = summary;
  columns = summary.columns ?? columns; // only the first answer has them
  current = Math.max(0, Math.min(current, summary.total - 1));
}

export function setCurrent(index) {
  grid.children[current].tabIndex = -1;
  current = index;
  grid.children[current].tabIndex = 0;
}

export function setOpened(index, id, clip) {
  [opened, openedId, openedClip] = [index, id, clip];
}

// The Browse page's selected clips.
import { $ } from "../../common/static/dom.js";
import { clips, grid, view } from "./state.js";
import { count } from "./words.js";

// With `all`, the ids are the exceptions. `anchor` is the index at which a range begins.
export const selection = { all: false, ids: new Set(), anchor: 0 };

export const isSelected = (clip) => selection.all !== selection.ids.has(clip.id);
export const selectedCount = () => (selection.all ? view.total - selection.ids.size : selection.ids.size);

function drawSelection() {
  clips.forEach((clip, i) => { grid.children[i].ariaSelected = isSelected(clip); });
  $("actions").hidden = !selectedCount();
  if (!selectedCount()) $("whole-videos").checked = false;
  $("selected").textContent = `${count(selectedCount())} selected`;
  grid.classList.toggle("selecting", selectedCount() > 0);
}

export function selectAll(all) {
  Object.assign(selection, { all: all && Boolean(view), ids: new Set() });
  drawSelection();
}

export function select(index, range) {
  const on = range || !isSelected(clips[index]);
  if (!range) selection.anchor = index;
  const { anchor } = selection;
  for (const clip of clips.slice(Math.min(anchor, index), Math.max(anchor, index) + 1)) selection.ids[on === selection.all ? "delete" : "add"](clip.id);
  drawSelection();
}

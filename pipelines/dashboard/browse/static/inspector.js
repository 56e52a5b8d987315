// Which clip is open, and what the panel beside the grid says about it.
import { $, element } from "../../common/static/dom.js";
import { closeFootage, loadFootage, showVideo } from "./editor.js";
import { clipLink, setParams } from "./links.js";
import { stopTyping } from "./order.js";
import { fetchPage, pageOf, reach } from "./pages.js";
import { clips, grid, opened, openedClip, openedId, setCurrent, setOpened } from "./state.js";
import { drawTexts, editors, saveTexts } from "./texts.js";
import { play, stateOf } from "./tiles.js";
import { toast } from "./toast.js";
import { waiting } from "./unsaved.js";
import { fileName, span, verdictOf } from "./words.js";

export function drawInspector() {
  const clip = clips[opened];
  if (!clip?.details || clip.id !== openedId) return;
  setOpened(opened, openedId, clip);
  const pairs = (rows) => rows.flatMap(([words, value, name = words]) => [element("dt", { title: name }, words), element("dd", {}, value)]);
  $("clip-verdict").textContent = (clip.choice || !clip.why ? "" : "dropped: ") + (verdictOf(clip) || "kept");
  $("clip-verdict").dataset.state = stateOf(clip);
  $("clip-format").textContent = `${span(clip.start, clip.duration)} · ${clip.details.format}`;
  for (const button of $("choices").children) button.ariaPressed = button.dataset.choice === clip.choice;
  $("captions").replaceChildren(...pairs(clip.details.captions));
  $("scores").replaceChildren(...pairs(clip.details.scores));
  drawTexts(clip);
}

// Waits for the server only if the clip's captions are not here yet. Throws if they cannot be had.
export async function openClip(index) {
  if (!(await reach(index))) return;
  const failed = !clips[index].details && (await fetchPage(pageOf(index)));
  if (!clips[index]?.details) throw failed || new Error("the list of clips has changed");
  if (opened === index && clips[index].id === openedId) return;
  hideInspector();
  const clip = clips[index];
  setOpened(index, clip.id, null);
  setCurrent(index);
  setParams({ clip: clip.id });
  $("inspector").hidden = false;
  $("clip-title").textContent = fileName(clip.uri);
  showVideo();
  loadFootage();
  $("clip-link").href = clipLink(clip);
  drawInspector();
  grid.children[index].classList.add("open");
  play(null);
  grid.children[index].scrollIntoView({ block: "nearest" });
}

// After a correction or its undo, the open clip may have another tile, or be part of the clip before it.
export async function followOpened() {
  if (opened === null || waiting.length) return;
  const nearby = () => [opened, opened - 1, opened + 1].find((index) => clips[index]?.id === openedId);
  if (nearby() === undefined) await Promise.all(clips.map((_, index) => fetchPage(pageOf(index))));
  if (opened === null) return;
  const index = nearby() ?? clips.findIndex((clip) => clip.id === openedId);
  if (index < 0) {
    const before = Math.max(0, Math.min(opened, clips.length) - 1);
    const wasTyping = editors.some((editor) => editor.box === document.activeElement);
    hideInspector();
    if (wasTyping) return stopTyping("this clip was changed elsewhere, and is no longer in the view", "");
    return openClip(before);
  }
  if (index !== opened) {
    grid.querySelector(".open")?.classList.remove("open");
    setOpened(index, openedId, openedClip);
    grid.children[index].classList.add("open");
    setCurrent(index);
    if (!$("inspector").contains(document.activeElement)) grid.children[index].focus();
  }
  setParams({ clip: openedId });
  $("clip-link").href = clipLink(clips[index]);
  drawInspector();
  showVideo();
}

// The clip that a link names: among the first thousand of the view, else on its own page.
export async function openById(id) {
  for (let index = 0; index < 1000 && (await reach(index)); index += 1) if (clips[index].id === id) return openClip(index);
  toast("the clip in the link is not among the first of this view");
}

export function hideInspector() {
  saveTexts();
  grid.querySelector(".open")?.classList.remove("open");
  setOpened(null, null, null);
  for (const editor of editors) editor.seen = null;
  $("inspector").hidden = true;
  closeFootage();
}

export function closeClip() {
  const index = opened;
  hideInspector();
  setParams({ clip: null });
  grid.children[index]?.focus();
}

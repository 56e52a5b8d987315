// Which clip is open, and what the panel beside the grid says about it.
import { $, element } from "../dom.js";
import { closeFootage, loadFootage, showVideo } from "./editor.js";
import { stopTyping } from "./keys.js";
import { clipLink, setParams } from "./links.js";
import { pending } from "./saving.js";
import { drawTexts, editors, saveTexts } from "./texts.js";
import { grid, play, stateOf } from "./tiles.js";
import { toast } from "./toast.js";
import { clips, fetchPage, pageOf, reach, setCurrent } from "./view.js";
import { fileName, span, verdictOf } from "./words.js";

export let opened = null, openedId = null, openedClip = null; // the clip in the inspector: its tile's index, its id, itself

export function drawInspector() {
  const clip = clips[opened];
  if (!clip?.details || clip.id !== openedId) return;
  openedClip = clip;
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
  opened = index;
  openedId = clip.id;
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
  if (opened === null || pending) return;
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
    opened = index;
    grid.children[index].classList.add("open");
    setCurrent(index);
    if (!$("inspector").contains(document.activeElement)) grid.children[index].focus();
  }
  setParams({ clip: openedId });
  $("clip-link").href = clipLink(clips[index]);
  drawInspector();
  showVideo();
}

// A join keeps the earlier clip's id.
export function followJoin(id, joinedId) {
  if (openedId === id) openedId = joinedId;
}

// The clip that a link names: among the first thousand of the view, else on its own page.
export async function openById(id) {
  for (let index = 0; index < 1000 && (await reach(index)); index += 1) if (clips[index].id === id) return openClip(index);
  toast("the clip in the link is not among the first of this view");
}

export function hideInspector() {
  saveTexts();
  grid.querySelector(".open")?.classList.remove("open");
  opened = openedId = openedClip = null;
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

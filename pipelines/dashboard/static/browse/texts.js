// The open clip's caption and transcript. Leaving a clip hands its texts to the queue at once, so a box only ever
// holds the text of the clip that is open. `seen` is the text that the box was filled with.
import { $ } from "../dom.js";
import { closeClip, drawInspector, openClip, opened, openedClip, openedId } from "./inspector.js";
import { inOrder } from "./keys.js";
import { failures, pending, send, settled } from "./saving.js";
import { drawTile } from "./tiles.js";
import { toast } from "./toast.js";
import { clips, load, view } from "./view.js";
import { clipWords } from "./words.js";

export const editors = ["caption", "transcript"].map((field) => ({ field, box: $(field), seen: null }));
const drafts = new Map(); // texts that the server does not have yet, by field and clip id

const draftOf = (clip, field) => drafts.get(`${field} ${clip.id}`);
const typed = (editor) => editor.box.value.trim();
const hasChanged = (editor) => opened !== null && editor.seen !== null && typed(editor) !== editor.seen.replace(/\r\n?/g, "\n").trim();
export const saveTexts = () => editors.filter(hasChanged).forEach(saveText);

// An empty caption restores the original; an empty transcript says that nobody speaks.
const afterSaving = (clip, field, text) => text || (field === "caption" ? clip.details.caption.original : "");

export function textOf(clip, field) {
  const draft = draftOf(clip, field);
  return draft ? afterSaving(clip, field, draft.text) : clip.details?.[field]?.text;
}

// `seen` is the server's version that the text replaces. The server refuses it if it has another by then.
function newDraft(clip, field, seen) {
  const key = `${field} ${clip.id}`;
  const draft = {
    seen,
    unsent: [], // the versions in the queue, each a step for Ctrl+Z
    clips: [clip.id],
    canRetry: true,
    words: () => `${field} “${draft.text}” of ${clipWords(clip)}`,
    body: () => {
      draft.sent = draft.unsent.shift() ?? draft.text;
      return { action: "caption", field, clips: [clip.id], text: draft.sent, seen: draft.seen };
    },
    answered: (answer) => {
      if (answer.status === 409 && !draft.unsent.length) draft.seen = answer.data.caption; // the person is told now
      if (answer instanceof Error) return;
      draft.seen = afterSaving(clip, field, draft.sent);
      const stored = clips.find((each) => each.id === clip.id)?.details?.[field];
      if (stored) stored.text = draft.seen;
      if (!draft.unsent.length) drafts.delete(key);
    },
    discarded: () => {
      drafts.delete(key);
      drawInspector();
    },
  };
  drafts.set(key, draft);
  return draft;
}

function saveText(editor) {
  const { field } = editor, clip = openedClip, draft = draftOf(clip, field) ?? newDraft(clip, field, editor.seen);
  draft.text = typed(editor);
  draft.unsent.push(draft.text);
  editor.seen = textOf(clip, field);
  if (!draft.text) editor.box.value = editor.seen;
  send(draft);
  if (clips[opened]) drawTile(opened);
}

export function drawTexts(clip) {
  for (const editor of editors) {
    const stored = clip.details[editor.field], text = textOf(clip, editor.field);
    editor.box.parentElement.hidden = !stored;
    if (!stored) continue;
    editor.box.parentElement.querySelector("button").hidden = text === stored.original;
    if (hasChanged(editor) || editor.seen === text) continue;
    editor.box.value = editor.seen = text;
    editor.box.setSelectionRange(text.length, text.length);
  }
}

// A step of `inOrder`: opens a clip for typing.
export async function editText(step, index, box) {
  step.typing = true;
  await openClip(index);
  (box.parentElement.hidden ? $("caption") : box).focus();
}

export async function saveAndMove(step, editor, by) {
  const draft = draftOf(openedClip, editor.field), next = opened + by;
  if (failures.has(draft) && !hasChanged(editor)) send(draft);
  saveTexts();
  if (next >= 0 && next < view.total) return editText(step, next, editor.box);
  toast(`this is the ${by > 0 ? "last" : "first"} clip of the view`);
}

export function discardAndClose(editor) {
  editor.box.value = editor.seen;
  closeClip();
}

// Loads the view again under somebody who may be typing: the text, the caret and the focus stay with their clip.
export function reload() {
  inOrder(async (step) => {
    const id = openedId, editor = editors.find((each) => each.box === document.activeElement);
    const { value, selectionStart, selectionEnd } = editor?.box ?? {};
    step.typing = Boolean(editor);
    await settled();
    await load({ stay: true });
    if (!editor) return;
    if (openedId !== id) throw new Error("the dataset has changed, and this clip is no longer in the view");
    if (typed(editor) === value.trim()) editor.box.value = value;
    editor.box.focus();
    if (editor.box.value === value) editor.box.setSelectionRange(selectionStart, selectionEnd);
  }, { outlastsFailure: true });
}

const isUnsaved = () => pending > 0 || editors.some(hasChanged);

// A link to another page waits for what was typed. If that cannot be saved, the page stays and lists it.
async function leaveWhenSaved(event) {
  const link = event.target.closest("a");
  if (!link || !isUnsaved() || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  await settled();
  if (!failures.size) location.assign(link.href);
}

// After a click that misses a box, what is typed would be shortcuts. The box that had the focus, or the caption, gets it.
function catchMissedClicks(panel) {
  let box;
  panel.addEventListener("pointerdown", () => {
    box = editors.find((each) => each.box === document.activeElement)?.box ?? $("caption");
  });
  panel.addEventListener("click", ({ target }) => {
    const isControl = target.closest("a, button, label, select, textarea");
    if (!isControl && getSelection().type !== "Range") box?.focus({ preventScroll: true });
  });
}

export function startTexts() {
  catchMissedClicks($("inspector").querySelector(".controls"));
  for (const editor of editors) {
    editor.box.parentElement.querySelector("button").onclick = () => {
      editor.box.value = openedClip.details[editor.field].original;
      saveText(editor);
    };
  }
  addEventListener("beforeunload", (event) => { if (isUnsaved() || failures.size) event.preventDefault(); });
  document.querySelector("header").addEventListener("click", leaveWhenSaved);
}

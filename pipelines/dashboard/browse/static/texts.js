// The open clip's caption and transcript. Leaving a clip hands its texts to the queue at once, so a box only ever
// holds the text of the clip that is open. `seen` is the text that the box was filled with.
import { $ } from "../../common/static/dom.js";
import { send } from "./saving.js";
import { clips, opened, openedClip } from "./state.js";
import { drawTile } from "./tiles.js";
import { afterSaving, draftOf, drafts, textOf } from "./unsaved.js";
import { clipWords } from "./words.js";

export const editors = ["caption", "transcript"].map((field) => ({ field, box: $(field), seen: null }));

export const typed = (editor) => editor.box.value.trim();
export const hasChanged = (editor) => opened !== null && editor.seen !== null && typed(editor) !== editor.seen.replace(/\r\n?/g, "\n").trim();
export const saveTexts = () => editors.filter(hasChanged).forEach(saveText);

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
      if (openedClip) drawTexts(openedClip);
    },
  };
  drafts.set(key, draft);
  return draft;
}

export function saveText(editor) {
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

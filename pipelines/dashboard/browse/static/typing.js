// Typing captions and transcripts from clip to clip, without losing a text or turning it into shortcuts.
import { $ } from "../../common/static/dom.js";
import { closeClip, openClip } from "./inspector.js";
import { send, settled } from "./saving.js";
import { opened, openedClip, view } from "./state.js";
import { editors, hasChanged, saveText, saveTexts } from "./texts.js";
import { toast } from "./toast.js";
import { draftOf, failures, waiting } from "./unsaved.js";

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

const isUnsaved = () => waiting.length > 0 || editors.some(hasChanged);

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

// The Browse page's keyboard. Keys act in the order in which they were pressed: while one waits for the server, such
// as for the next page of clips, those after it are held, and then reach the clip that they would have reached at once.
import { $ } from "../dom.js";
import { SETTINGS } from "../settings.js";
import { answerByKey } from "./concepts.js";
import { EDITOR_KEYS, join, trackKey } from "./editor.js";
import { askReplace, askTag, choose } from "./edits.js";
import { closeClip, opened } from "./inspector.js";
import { isReview, reviewKeys } from "./review.js";
import { undoLast } from "./saving.js";
import { select, selectAll, selectedCount } from "./selection.js";
import { discardAndClose, editors, editText, saveAndMove } from "./texts.js";
import { grid, preview } from "./tiles.js";
import { toast } from "./toast.js";
import { startBox } from "./videos.js";
import { clips, current, move } from "./view.js";
import { capitalized } from "./words.js";

const WAITING = "waiting for the dashboard …", WAITING_NOTICE_MS = 700;
const HELD_KEYS = /^(.|Enter|Escape|Backspace|Delete|Home|End|Arrow.*)$/u;
export const steps = []; // the first is running: {act, text}, where `text` is what a held key would type

// `act` throws if the keys after it would no longer mean what they meant. It sets its step's `typing` if text is next.
export async function inOrder(act, { text, outlastsFailure = false } = {}) {
  steps.push({ act, text, outlastsFailure, typing: false });
  if (steps.length > 1) return drawHolding();
  const slow = setTimeout(() => toast(WAITING), WAITING_NOTICE_MS);
  while (steps.length) {
    const step = steps[0];
    try {
      const acting = step.act(step);
      drawHolding();
      await acting;
    } catch (error) {
      const later = steps.splice(1), held = later.filter((each) => each.text !== undefined);
      steps.push(...later.filter((each) => each.outlastsFailure));
      if (held.length || step.typing) stopTyping(error.message, held.map((each) => each.text).join(""));
      else toast(error.message, { bad: true });
    }
    steps.shift();
  }
  clearTimeout(slow);
  if ($("toast").firstElementChild.textContent === WAITING) $("toast").hidden = true;
  drawHolding();
}

// A click would move the focus away from under the held keys, and an input method writes without a key event.
function drawHolding() {
  document.body.classList.toggle("holding", steps.some((step) => step.text !== undefined));
  for (const editor of editors) editor.box.readOnly = steps.length > 0 || !SETTINGS.mayChange;
}

// Whoever types without looking goes on typing. The dialog takes those keys, which would else be shortcuts.
export function stopTyping(why, text) {
  $("stopped-why").textContent = `${capitalized(why)}.`;
  $("stopped-text").value = text;
  $("stopped-dialog").showModal();
  $("stopped-text").setSelectionRange(text.length, text.length);
}

const isCommand = (key) => (key.ctrlKey || key.metaKey || key.altKey) && !key.getModifierState("AltGraph");
const isTextBox = (node) => node.matches("textarea, input:not([type=range], [type=checkbox], [type=file], [type=number])");

// What the browser would have done with a held key in a text box.
function typeInto(box, key) {
  const { selectionStart: start, selectionEnd: end, value } = box;
  const before = start < end ? start : start - ([...value.slice(0, start)].at(-1)?.length ?? 0);
  const after = start < end ? end : end + ([...value.slice(end)][0]?.length ?? 0);
  const caret = { ArrowLeft: before, ArrowRight: after, Home: 0, End: value.length }[key.key];
  if (isCommand(key)) return void (key.key === "a" && box.select());
  if (caret !== undefined) box.setSelectionRange(caret, caret);
  else if (key.key === "Enter") box.form?.requestSubmit(box.form.querySelector(".primary"));
  else if (key.key === "Escape") box.closest("dialog")?.close();
  else if (key.key === "Backspace") write(box, "", before, end);
  else if (key.key === "Delete") write(box, "", start, after);
  else if (!key.key.startsWith("Arrow")) write(box, key.key);
}

function write(box, text, start = box.selectionStart, end = box.selectionEnd) {
  if (!SETTINGS.mayChange && box.readOnly) return;
  box.setRangeText(text, start, end, "end");
  box.dispatchEvent(new Event("input", { bubbles: true }));
}

function gridKeys(key) {
  if (isCommand(key)) return isReview() ? {} : { a: () => selectAll(true) }; // Review has clips that are not shown
  const across = () => getComputedStyle(grid).gridTemplateColumns.split(" ").length;
  // Until a tile is visibly the current one, a key only shows which that is.
  const shown = preview.isConnected || isReview() || opened !== null || grid.contains(document.activeElement);
  const by = (tiles) => () => move(shown ? current + tiles() : current);
  const change = (act) => (shown || selectedCount() ? act : () => move(current));
  const edit = (step) => editText(step, current, $("caption"));
  return {
    arrowleft: by(() => -1), arrowright: by(() => 1), arrowup: by(() => -across()), arrowdown: by(across),
    " ": () => select(current, key.shiftKey),
    enter: edit, e: edit,
    k: change(() => choose("keep")), d: change(() => choose("drop")), u: change(() => choose("")),
    t: change(askTag), r: change(askReplace), b: change(() => startBox(opened ?? current)),
    escape: () => (opened === null ? selectAll(false) : closeClip()),
  };
}

// What the page does with a key where the focus is now; undefined if that is up to the browser.
function actionOf(key) {
  const focused = document.activeElement, editor = editors.find((each) => each.box === focused);
  if (key.altKey || key.isComposing) return undefined;
  if (editor) return { Enter: (step) => saveAndMove(step, editor, key.shiftKey ? -1 : 1), Escape: () => discardAndClose(editor) }[key.key];
  if (focused.closest("dialog, select, input:not([type=range])")) return undefined;
  if (focused === $("track") && trackKey(key)) return EDITOR_KEYS[trackKey(key)];
  if (focused.closest("button, a, input, video, summary") && /^(Enter| |Arrow.*)$/.test(key.key)) return undefined;
  const hasTiles = clips.length && !document.body.classList.contains("busy"); // else they are about to be replaced
  const always = isCommand(key) ? { z: undoLast } : { "/": () => $("search").q.select(), "?": () => $("keys-dialog").showModal() };
  const inEditor = hasTiles && opened !== null && !isCommand(key) && { ...EDITOR_KEYS, j: () => join(key.shiftKey ? "previous" : "next") };
  const answers = !isCommand(key) && { y: () => answerByKey(true, key), n: () => answerByKey(false, key) };
  return { ...(hasTiles && (isCommand(key) ? gridKeys(key) : reviewKeys(key, gridKeys(key)))), ...answers, ...always, ...inEditor }[key.key.toLowerCase()];
}

function pressed(key) {
  if (!steps.length) {
    const act = actionOf(key);
    if (!act) return;
    key.preventDefault();
    return void inOrder(act);
  }
  if (isCommand(key) ? !/^[az]$/.test(key.key) : !HELD_KEYS.test(key.key)) return;
  key.preventDefault();
  const text = isCommand(key) ? "" : key.key === "Enter" ? "\n" : [...key.key].length === 1 ? key.key : "";
  inOrder((step) => {
    const act = actionOf(key);
    if (act) return act(step);
    if (isTextBox(document.activeElement)) typeInto(document.activeElement, key);
  }, { text });
}

export function startKeys() {
  document.addEventListener("keydown", pressed);
  document.addEventListener("paste", (event) => {
    const text = event.clipboardData?.getData("text/plain");
    if (!steps.length || !text) return;
    event.preventDefault();
    inOrder(() => { if (isTextBox(document.activeElement)) write(document.activeElement, text); }, { text });
  });
}

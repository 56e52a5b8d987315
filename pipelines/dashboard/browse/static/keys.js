// The Browse page's keyboard. Keys act in the order in which they were pressed: while one waits for the server, such
// as for the next page of clips, those after it are held, and then reach the clip that they would have reached at once.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { answerByKey } from "./concepts.js";
import { EDITOR_KEYS, join, trackKey } from "./editor.js";
import { askReplace, askTag, choose } from "./edits.js";
import { closeClip } from "./inspector.js";
import { isReview } from "./links.js";
import { inOrder, steps } from "./order.js";
import { reviewKeys } from "./review.js";
import { undoLast } from "./saving.js";
import { select, selectAll, selectedCount } from "./selection.js";
import { clips, current, grid, opened, view } from "./state.js";
import { editors } from "./texts.js";
import { preview } from "./tiles.js";
import { discardAndClose, editText, saveAndMove } from "./typing.js";
import { startBox } from "./videos.js";
import { move } from "./view.js";

const HELD_KEYS = /^(.|Enter|Escape|Backspace|Delete|Home|End|Arrow.*)$/u;
const NO_SHORTCUT = /(?![bcdeijkmoprstuv])\p{L}/iu, OPENS_TEXT_BOX = /[etr]/i;
const WORD_PAUSE_MS = 400;
let mayBeWord = true; // no letter was pressed since the last click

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

const isLetter = (key) => !isCommand(key) && /^\p{L}$/u.test(key.key);
const isInControl = () => document.activeElement.closest("dialog, select, textarea, input:not([type=range])");

// The first letters after a click may be a word, so they are held until a pause, or until a letter that is no shortcut.
// A word goes into the open clip's caption, or else into the search.
async function lookForWord(own, first) {
  own.waitsForKeys = true;
  const letters = () => {
    const held = steps.slice(1).map((step) => step.text), end = held.findIndex((text) => !text || text === "\n");
    return { text: held.slice(0, end < 0 ? undefined : end).join(""), hasEnded: end >= 0 };
  };
  const isCapital = first.key !== first.key.toLowerCase() && !first.getModifierState("CapsLock");
  const isWord = () => (isCapital && first.key !== "J") || NO_SHORTCUT.test(letters().text);
  await null; // the first letter is held by then
  if (isInControl() || (!isCapital && OPENS_TEXT_BOX.test(first.key))) return;
  for (let seen = 0; seen < steps.length && !isWord() && !letters().hasEnded; ) {
    seen = steps.length;
    await new Promise((resolve) => setTimeout(resolve, WORD_PAUSE_MS));
  }
  if (!isWord()) return;
  if (opened === null) $("search").q.select();
  else $("caption").focus();
}

function pressed(key) {
  if (mayBeWord && isLetter(key) && !isInControl() && !isReview() && !view?.concept) {
    mayBeWord = false;
    inOrder((step) => lookForWord(step, key));
  }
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
  document.addEventListener("pointerdown", () => { mayBeWord = true; });
  document.addEventListener("paste", (event) => {
    const text = event.clipboardData?.getData("text/plain");
    if (!steps.length || !text) return;
    event.preventDefault();
    inOrder(() => { if (isTextBox(document.activeElement)) write(document.activeElement, text); }, { text });
  });
}

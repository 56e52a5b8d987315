// The Browse page's changes to clips (keep and drop, tags, search and replace).
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { closeClip, drawInspector } from "./inspector.js";
import { request } from "./links.js";
import { inOrder } from "./order.js";
import { allowed, lastSent, send, sendAndShow, undoLast } from "./saving.js";
import { isSelected, selectAll, selectedCount, selection } from "./selection.js";
import { clips, current, grid, opened, setCurrent, view } from "./state.js";
import { drawTile } from "./tiles.js";
import { move } from "./view.js";
import { clipsWord, clipWords } from "./words.js";

const CHOICE_WORDS = { keep: "keep", drop: "drop", "": "leave to the rules" };
let batch = null; // manual choices that wait for their turn: saving a large decision takes seconds

// The selection, or without one the current clip.
export function target() {
  if (!selectedCount()) return { clips: [clips[current].id] };
  return selection.all ? { listing: view.listing, excluded: [...selection.ids] } : { clips: [...selection.ids] };
}

// A change to the `target` of now: `sendTo(body, words)`.
export function forTarget() {
  const chosen = { ...target(), whole_videos: $("whole-videos").checked };
  const which = selectedCount() ? clipsWord(selectedCount()) : clipWords(clips[current]);
  return (body, words) => send({ body: () => ({ ...body, ...chosen }), words: () => `${words} ${which}`, clips: chosen.clips, canRetry: true });
}

// Single choices share a request while it waits, but each key is a step of its own for Ctrl+Z.
function newBatch() {
  const made = {
    keys: [],
    clips: [],
    canRetry: true,
    words: () => made.keys.map(({ clip, choice }) => `${CHOICE_WORDS[choice]} ${clipWords(clip)}`).join(", "),
    body: () => {
      if (batch === made) batch = null;
      return { action: "choose", choices: Object.fromEntries(made.keys.map(({ clip, choice }) => [clip.id, choice])) };
    },
    undone: () => made.keys.map(({ clip, before }) => ({ action: "choose", choices: { [clip.id]: before } })),
  };
  send(made);
  return made;
}

export async function choose(choice, { stay = false } = {}) {
  if (!allowed()) return;
  const many = selectedCount() > 0, clip = clips[current];
  if (many) forTarget()({ action: "choose", choice }, CHOICE_WORDS[choice]);
  else {
    if (!batch || batch !== lastSent) batch = newBatch(); // choices after another change must not overtake it
    batch.keys.push({ clip, choice, before: clip.choice });
    batch.clips.push(clip.id);
  }
  clips.forEach((each, i) => {
    if (!(many ? isSelected(each) : each === clip)) return;
    each.choice = choice;
    drawTile(i);
  });
  drawInspector();
  if (many) selectAll(false);
  else if (!stay && document.activeElement === grid.children[current]) await move(current + 1);
}

function showHistory() {
  const rows = (view?.history ?? []).map((change) => {
    const undo = () => {
      $("history-dialog").close();
      const body = () => ({ action: "undo", change: change.number, listing: view.listing });
      inOrder(() => sendAndShow({ body, words: () => `undo of change ${change.number}` }));
    };
    const button = element("button", { className: "link changes", onclick: undo }, "Undo");
    const cells = [String(change.number), new Date(change.time).toLocaleString(), change.action, clipsWord(change.clips), change.undone ? "undone" : button];
    return element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
  });
  $("history").replaceChildren(...(rows.length ? rows : [element("tr", {}, element("td", {}, "None yet."))]));
  $("history-dialog").showModal();
}

export function askTag() {
  if (!allowed()) return;
  const form = $("tag-dialog").firstElementChild, sendTo = forTarget();
  form.querySelector("h2").textContent = `Tag ${clipsWord(selectedCount() || 1)}`;
  $("tags").replaceChildren(...Object.keys(view.tags).map((tag) => new Option(tag)));
  form.onsubmit = (event) => {
    const action = event.submitter.value, text = form.tag.value.trim();
    sendTo({ action, text }, `${action} “${text}” on`);
  };
  $("tag-dialog").showModal();
  form.tag.select();
}

// A caption before and after, with the part that differs marked.
function difference([before, after]) {
  let head = 0, tail = 0;
  const most = Math.min(before.length, after.length);
  while (head < most && before[head] === after[head]) head += 1;
  while (tail < most - head && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  while (head && before[head - 1] !== " ") head -= 1;
  while (tail && before[before.length - tail] !== " ") tail -= 1;
  const middle = (tag, text) => element(tag, {}, text.slice(head, text.length - tail));
  return element("p", {}, before.slice(0, head), middle("del", before), middle("ins", after), before.slice(before.length - tail));
}

export function askReplace() {
  if (!allowed()) return;
  const form = $("replace-dialog").firstElementChild, chosen = target(), sendTo = forTarget();
  const asked = () => ({ old: form.old.value, text: form.text.value, regex: form.regex.checked, ignore_case: form.ignore_case.checked, field: form.transcripts.checked ? "transcript" : "caption", ...chosen });
  let timer;
  form.transcripts.parentElement.hidden = !clips.some((clip) => clip.details?.transcript);
  form.querySelector("h2").textContent = `Replace in the captions of ${clipsWord(selectedCount() || 1)}`;
  form.oninput = () => {
    clearTimeout(timer);
    const mine = setTimeout(async () => {
      if (!form.old.value) return $("preview").replaceChildren();
      const answer = await request("edit", null, { action: "preview", ...asked() }).catch((error) => error);
      if (mine !== timer) return;
      const said = answer instanceof Error ? answer.message : `Changes ${clipsWord(answer.count)}.`;
      $("preview").replaceChildren(element("b", {}, said), ...(answer.examples ?? []).map(difference));
    }, 300);
    timer = mine;
  };
  form.onsubmit = () => { clearTimeout(timer); sendTo({ action: "replace", ...asked() }, `replace “${form.old.value}” in`); };
  form.oninput();
  $("replace-dialog").showModal();
}

export function startEditing() {
  document.body.classList.toggle("read-only", !SETTINGS.mayChange);
  for (const button of $("actions").querySelectorAll("[data-choice]")) button.onclick = () => choose(button.dataset.choice);
  for (const button of $("choices").children) {
    button.onclick = () => inOrder(() => {
      selectAll(false);
      setCurrent(opened);
      return choose(button.ariaPressed === "true" ? "" : button.dataset.choice, { stay: true });
    });
  }
  const clicks = { tag: askTag, replace: askReplace, undo: undoLast, close: closeClip, "show-history": showHistory };
  for (const [id, act] of Object.entries(clicks)) $(id).onclick = () => inOrder(act);
}

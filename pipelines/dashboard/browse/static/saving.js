// The Browse page's queue of changes. The page shows a change at once and sends it in its turn; one that fails stays
// listed until it is saved or discarded.
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { emit } from "./events.js";
import { params, request, setParams } from "./links.js";
import { refresh } from "./pages.js";
import { clips, view } from "./state.js";
import { drawTile } from "./tiles.js";
import { toast } from "./toast.js";
import { failures, waiting } from "./unsaved.js";

const SAVING_NOTICE_MS = 700;
export let queue = Promise.resolve(), lastSent = null;
export let refreshed = Promise.resolve(); // the refresh after the last change
let scope = null; // the decision or unsaved rules that changes go to; a queued change keeps its own
const undos = [];

export function newScope() {
  scope = { decision: params().get("decision") ?? "", rules: params().get("rules") ?? "" };
}

// Queues a change, and resolves to the server's answer or to an Error. A change has:
//   body()      the request, made in its turn
//   words()     what it is, for the list of failures
//   clips       the ids of the tiles to mark if it fails
//   canRetry    whether it means the same later
//   joinsLast   optional: one undo takes back both it and the change before it
//   answered(), discarded(), undone()   optional: told the answer; told that it was given up; its undo as requests
export function send(change) {
  change.scope ??= scope;
  lastSent = change;
  waiting.push(change);
  forget(change);
  queue = queue.then(async () => {
    const slow = setInterval(() => toast("saving …"), SAVING_NOTICE_MS); // one notice would fade too soon
    const answer = await request("edit", change.scope, change.body()).catch((error) => error);
    clearInterval(slow);
    change.answered?.(answer);
    if (answer instanceof Error) fail(change, answer);
    else succeed(change, answer);
    waiting.shift();
    if (!waiting.length) refreshed = refresh();
    return answer;
  });
  return queue;
}

function succeed(change, answer) {
  forget(change);
  if (answer.rules || answer.decision) {
    Object.assign(change.scope, { decision: answer.decision ?? "", rules: answer.rules ?? "" });
    if (change.scope === scope) setParams(scope);
  }
  const bodies = answer.undo ? (change.undone?.() ?? [answer.undo]) : [];
  undos.push(...bodies.map((body) => ({ body, decision: answer.decision ?? null, joinsLast: change.joinsLast })));
  if (!answer.message) {
    $("toast").hidden = true;
    return;
  }
  toast(answer.message, { undo: bodies.length > 0 });
  emit("saved", answer);
}

function fail(change, error) {
  forget(change);
  change.error = error;
  change.joinsLast = false; // other changes may come before its retry
  failures.add(change);
  if (!change.isUndo) undos.push({ failed: change }); // else Ctrl+Z would take back the change before it
  toast(error.message, { bad: true });
  drawFailures();
}

function forget(change) {
  if (!failures.delete(change)) return;
  const place = undos.findIndex((each) => each.failed === change);
  if (place >= 0) undos.splice(place, 1);
  drawFailures();
}

function discard(change) {
  forget(change);
  change.discarded?.();
  refresh();
}

function drawFailures() {
  const button = (text, onclick) => element("button", { className: "link", type: "button", onclick }, text);
  const rows = [...failures].map((change) => {
    const isConflict = change.error.status === 409;
    const why = isConflict ? `changed elsewhere to “${change.error.data.caption}”` : change.error.message;
    const retry = change.canRetry && change.error.status !== 410 ? [button(isConflict ? "Replace it" : "Retry", () => send(change))] : [];
    return element("li", {}, element("span", {}, element("b", {}, "Not saved: "), `${change.words()}: ${why}`), ...retry, button("Discard", () => discard(change)));
  });
  $("failures").replaceChildren(...rows);
  $("failures").hidden = !rows.length;
  for (const index of clips.keys()) drawTile(index);
}

// Resolves once everything typed has been sent, so that the view can change.
export async function settled() {
  emit("settling");
  await queue;
}

// For a change that moves clips to other tiles: the keys after it wait until the page shows the result.
export async function sendAndShow(change) {
  const answer = await send(change);
  if (answer instanceof Error) throw answer;
  await queue;
  const failed = await refreshed;
  if (failed) throw failed;
}

export function allowed() {
  if (!SETTINGS.mayChange) toast(SETTINGS.whyReadOnly, { bad: true });
  return SETTINGS.mayChange;
}

export async function undoLast() {
  await settled();
  const last = undos.at(-1);
  if (!last) return toast("nothing to undo in this tab; History lists earlier changes");
  if (last.failed) {
    toast(`discarded: ${last.failed.words()}`);
    return discard(last.failed);
  }
  if (last.body.action === "choose" && last.decision !== view?.decision) {
    return toast(`the last change was made in ${last.decision ?? "unsaved rules"}: go back there to undo it`, { bad: true });
  }
  await sendAndShow({
    body: () => (last.body.action === "undo" ? { ...last.body, listing: view?.listing } : last.body),
    words: () => "undo",
    isUndo: true,
    answered: (answer) => { if (!(answer instanceof Error)) undos.splice(undos.indexOf(last), 1); },
    undone: () => [],
  });
  if (last.joinsLast) await undoLast();
}

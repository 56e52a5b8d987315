// Before a run, its decision needs a validation split and current shards. The requests are those of the page Shards.
import {ask} from "./ask.js";
import {count, counted} from "./words.js";

const POLL_MS = 700;
const box = document.getElementById("preparing"), holdOut = document.getElementById("hold-out"), button = document.getElementById("prepare");
const words = box.querySelector("p"), bar = box.querySelector("progress");
const shards = `/d/${document.getElementById("run").dataset.dataset}/shards`;

export const readiness = decision => ask("GET", `${shards}/readiness?${new URLSearchParams({decision})}`);

// Returns whether a run can use the shards as they are.
export function offerPreparing(found) {
  const splits = found?.mayChange && found.heldOut > 0;
  const isReady = !found || (found.state === "current" && !(splits && holdOut.checked));
  box.hidden = !found || (found.state === "current" && !splits);
  if (box.hidden) return true;
  const why = found.state === "current" ? "" : `A run reads the clips from shards, which are ${found.why ? "not up to date" : "not written yet"}. ${found.why}`;
  words.textContent = found.mayChange ? why : `${why} Only the dataset's owner or an admin can write them.`;
  holdOut.parentElement.hidden = !splits;
  holdOut.nextSibling.textContent = `Hold out ${count(found.heldOut)} of ${counted(found.videos, "video")}, to measure the loss on clips that the model has not seen. The decision ${found.decision} is saved again with this split.`;
  button.hidden = isReady || !found.mayChange;
  return isReady;
}

// Resolves once the shards are written. With no `decision`, it follows the task that runs already.
export async function prepare(decision) {
  button.disabled = holdOut.disabled = true;
  box.hidden = false;
  try {
    let status = await (decision ? ask("POST", `${shards}/write`, {export: decision, hold_out: holdOut.checked}) : ask("GET", `${shards}/task`));
    while (status.running) {
      words.textContent = `Writing the shards: ${status.words ?? "looking up the clips …"}`;
      bar.hidden = false;
      if (status.total) Object.assign(bar, {max: status.total, value: status.done});
      else bar.removeAttribute("value");
      await new Promise(done => setTimeout(done, POLL_MS));
      status = await ask("GET", `${shards}/task`);
    }
    return status;
  } finally {
    button.disabled = holdOut.disabled = false;
    bar.hidden = true;
  }
}

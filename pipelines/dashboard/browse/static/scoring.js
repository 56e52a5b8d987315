// The Browse page's offers to caption the kept clips that have no caption, to score corrected clips again, and to add short shots.
import { $ } from "../../common/static/dom.js";
import { params, request, setParams } from "./links.js";
import { OFFERS } from "./offers.js";
import { allowed, settled } from "./saving.js";
import { toast } from "./toast.js";
import { reload } from "./view.js";
import { count } from "./words.js";

const SCORING_POLL_MS = 1500;
let scoring = null, scoringTimer;
let nextView = null; // the parameters of the view that waits for the running job

export function whenScored(view) {
  nextView = view;
  lookAtScoring();
}

export async function lookAtScoring(asked = request("scoring")) {
  const now = await asked.catch(() => null), wasRunning = scoring?.job, wasUnfinished = scoring?.unfinished;
  clearTimeout(scoringTimer);
  const known = now ?? scoring;
  if (known?.job || known?.unfinished?.running) scoringTimer = setTimeout(lookAtScoring, SCORING_POLL_MS);
  if (!now) return;
  if (now.queuedAt) return location.assign(now.queuedAt);
  scoring = now;
  $("outdated").innerHTML = now.outdated ?? "";
  if (now.unfinished || wasUnfinished) {
    $("job").hidden = Boolean(now.job);
    $("job").firstElementChild.textContent = now.unfinished?.words ?? "The job has finished since this page was loaded.";
    $("job").lastElementChild.hidden = Boolean(now.unfinished);
  }
  const offer = (id, clips, words) => {
    $(id).hidden = !clips || Boolean(now.job || now.unfinished?.running);
    $(id).firstElementChild.textContent = words;
  };
  offer("uncaptioned", now.uncaptioned, `${count(now.uncaptioned ?? 0)} kept without a caption`);
  offer("stale", now.stale, `${count(now.stale ?? 0)} corrected since scoring`);
  $("scoring").hidden = !now.job;
  if (now.job) {
    $("scoring").firstElementChild.textContent = now.job.words;
    if (now.job.total) Object.assign($("scoring-bar"), { max: now.job.total, value: now.job.done });
    else $("scoring-bar").removeAttribute("value");
  } else if (wasRunning) {
    toast(now.ended.message, { bad: now.ended.failed, untilSeen: true });
    if (nextView && !now.ended.failed) setParams(nextView, "pushState");
    nextView = null;
    reload();
  }
}

function runScoring(action) {
  const asked = request("scoring", null, { action });
  asked.catch((error) => toast(error.message, { bad: true }));
  lookAtScoring(asked);
}

// Asks first where a model must be added, or where the page cannot run the command.
export async function offerScoring(action, { alwaysAsks = false } = {}) {
  if (!allowed()) return;
  await settled();
  const { command, note, canStart } = await request("scoring/command", { action }).catch((error) => ({ note: error.message }));
  if (!note && !alwaysAsks) return runScoring(action);
  const form = $("scoring-dialog").firstElementChild;
  form.querySelector("h2").textContent = OFFERS[action];
  form.querySelector("p").textContent = note;
  form.querySelector("code").textContent = canStart ? "" : command ?? "";
  form.querySelector(".primary").hidden = !canStart;
  form.onsubmit = () => runScoring(action);
  $("scoring-dialog").showModal();
}

export function startScoring() {
  $("job").lastElementChild.onclick = () => { $("job").hidden = true; reload(); };
  $("uncaptioned").lastElementChild.onclick = () => offerScoring("caption");
  $("stale").lastElementChild.onclick = () => offerScoring("score");
  $("scoring").lastElementChild.onclick = () => runScoring("stop");
  const offer = params().get("offer"); // of another page's link
  if (!Object.hasOwn(OFFERS, offer)) return;
  setParams({ offer: null });
  offerScoring(offer, { alwaysAsks: true });
}

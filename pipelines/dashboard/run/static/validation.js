// The validation videos, with a slider over their steps. At its right end, it follows the run.
import { $ } from "../../common/static/dom.js";
import { addVideos, removeVideos } from "./players.js";
import { complain, request } from "./requests.js";
import { showSaved } from "./saved.js";

const REST_MS_PER_STEP = 50;  // between two listings: a long run has a hundred thousand videos
const slider = $("sampled");
let stage = 0, steps = [], chosen = null;
let shownHtml = "", followed = "", asked = 0, restsUntil = 0;

// A step's metrics are written after its videos. Listing these at every poll would be slow on a store.
export async function followValidation(status) {
  const key = `${status.stage} ${status.written} ${status.state}`;
  const isResting = status.state === "running" && status.stage === stage && performance.now() < restsUntil;
  if (key === followed || isResting) return;
  if (status.stage !== stage) [stage, chosen] = [status.stage, null];
  await Promise.all([show(), showSaved(stage)]);
  restsUntil = performance.now() + REST_MS_PER_STEP * steps.length;
  followed = key;
}

async function show() {
  const turn = ++asked, found = await request("videos", { stage, step: chosen });
  if (turn !== asked) return;
  steps = found.steps;
  slider.max = Math.max(0, steps.length - 1);
  slider.value = chosen ? steps.indexOf(chosen) : slider.max;
  slider.hidden = steps.length < 2;
  $("no-videos").hidden = steps.length > 0;
  $("validation-error").innerHTML = found.error;
  $("validation-error").hidden = !found.error.trim();
  label();
  if (found.html === shownHtml) return;
  shownHtml = found.html;
  removeVideos($("videos"));
  addVideos($("videos"), found.html);
}

function label() {
  $("sampled-step").value = slider.ariaValueText = steps.length ? `step ${steps[slider.value]}` : "";
}

slider.oninput = () => {
  chosen = slider.value === slider.max ? null : steps[slider.value];
  label();
  show().catch(complain);
};

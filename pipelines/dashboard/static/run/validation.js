// The validation videos, with a slider over their steps. At its right end, it follows the run.
import { $ } from "../dom.js";
import { addVideos, removeVideos } from "./players.js";
import { complain, request } from "./requests.js";

const slider = $("sampled");
let stage = 0, steps = [], shown = "", asked = 0;

export async function followValidation(status) {
  const isAtEnd = status.stage !== stage || slider.value === slider.max;
  ({ stage, sampled: steps } = status);
  slider.max = Math.max(0, steps.length - 1);
  if (isAtEnd) slider.value = slider.max;
  slider.hidden = steps.length < 2;
  $("no-videos").hidden = steps.length > 0;
  await show();
}

// Also of the step that is shown, as its videos are written one after the other.
async function show() {
  const step = steps[slider.value], turn = ++asked;
  $("sampled-step").value = step ? `step ${step}` : "";
  slider.ariaValueText = $("sampled-step").value;
  const { html } = step ? await request("videos", { stage, step }) : { html: "" };
  if (turn !== asked || html === shown) return;
  shown = html;
  removeVideos($("videos"));
  addVideos($("videos"), html);
}

slider.oninput = () => show().catch(complain);

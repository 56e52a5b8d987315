// Taking a video down: the dialog says what will go and what remains, asks once, and follows the work.
import { $, element } from "../../common/static/dom.js";
import { request, setParams } from "./links.js";
import { allowed, settled } from "./saving.js";
import { fileName } from "./words.js";

const POLL_MS = 700;
const dialog = $("takedown-dialog"), status = dialog.querySelector("[role=status]");
const [closeButton, confirmButton] = dialog.querySelectorAll("button");
let asked = 0;

function say(message, isBad = false) {
  status.textContent = message;
  status.className = isBad ? "bad" : "";
}

function list(id, sentences) {
  $(id).replaceChildren(...sentences.map((each) => element("li", {}, each)));
  $(id).parentElement.hidden = !sentences.length;
}

export async function askTakedown(clip) {
  if (!allowed()) return;
  await settled();
  dialog.querySelector("h2").textContent = `Take down ${fileName(clip.uri)}?`;
  for (const id of ["takedown-goes", "takedown-remains"]) list(id, []);
  say("Looking for its clips and their copies …");
  [confirmButton.disabled, confirmButton.textContent] = [true, "Take it down"];
  if (!dialog.open) dialog.showModal();
  const turn = ++asked;
  const plan = await request("takedown/plan", { video: clip.source }).catch((error) => ({ error }));
  if (turn !== asked) return;
  if (plan.error) return say(plan.error.message, true);
  list("takedown-goes", plan.goes);
  list("takedown-remains", plan.remains);
  say("This cannot be undone.");
  confirmButton.disabled = false;
  confirmButton.onclick = () => takeDown(clip, plan.key).catch((error) => say(error.message, true));
}

async function takeDown(clip, key) {
  confirmButton.disabled = true;
  let work = await request("takedown", null, { video: clip.source, key });
  // The tiles, their counts and what can be undone are all from before.
  dialog.onclose = () => {
    setParams({ clip: null, source: null });
    location.reload();
  };
  [confirmButton.hidden, closeButton.disabled, closeButton.textContent] = [true, true, "Close"];
  try {
    while (work.running) {
      say(`Taking it down: ${work.words ?? "starting"} …`);
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      work = await request("takedown");
    }
  } finally {
    closeButton.disabled = false;
  }
  say(work.message ?? "The dashboard was restarted. It finishes the takedown by itself.", work.failed);
  if (!work.failed) return;
  // The video has left Browse, so this is the only way back to its takedown.
  [confirmButton.hidden, confirmButton.disabled, confirmButton.textContent] = [false, false, "Try again"];
  confirmButton.onclick = () => askTakedown(clip);
}

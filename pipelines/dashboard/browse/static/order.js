// Actions run in the order in which they were asked for, also where one of them waits for the server.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { toast, waitsToBeSeen } from "./toast.js";
import { capitalized } from "./words.js";

const WAITING = "waiting for the dashboard …", WAITING_NOTICE_MS = 700;
export const steps = []; // the first is running: {act, text}, where `text` is what a held key would type

// `act` throws if the keys after it would no longer mean what they meant. It sets its step's `typing` if text is next.
export async function inOrder(act, { text, outlastsFailure = false } = {}) {
  steps.push({ act, text, outlastsFailure, typing: false });
  if (steps.length > 1) return drawHolding();
  const message = () => $("toast").firstElementChild.textContent, before = message();
  const slow = setTimeout(() => {
    // It must replace neither a step's own answer, nor how a job has ended.
    if (message() === before && !steps[0].waitsForKeys && !waitsToBeSeen()) toast(WAITING);
  }, WAITING_NOTICE_MS);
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
  if (message() === WAITING) $("toast").hidden = true;
  drawHolding();
}

// A click would move the focus away from under the held keys, and an input method writes without a key event.
function drawHolding() {
  document.body.classList.toggle("holding", steps.some((step) => step.text !== undefined));
  for (const box of $("inspector").querySelectorAll("textarea")) box.readOnly = steps.length > 0 || !SETTINGS.mayChange;
}

// Whoever types without looking goes on typing. The dialog takes those keys, which would else be shortcuts.
export function stopTyping(why, text) {
  $("stopped-why").textContent = `${capitalized(why)}.`;
  $("stopped-text").value = text;
  $("stopped-dialog").showModal();
  $("stopped-text").setSelectionRange(text.length, text.length);
}

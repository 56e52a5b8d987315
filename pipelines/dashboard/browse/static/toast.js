// The Browse page's passing messages.
import { $ } from "../../common/static/dom.js";

let toastTimer;

export const waitsToBeSeen = () => document.onpointermove !== null;

// With `untilSeen` it stays until the pointer moves: whoever started a long job may be away when it ends.
export function toast(message, { bad = false, undo = false, untilSeen = false } = {}) {
  $("toast").hidden = false;
  $("toast").classList.toggle("bad", bad);
  $("toast").firstElementChild.textContent = message;
  $("undo").hidden = !undo;
  const hideSoon = () => {
    document.onpointermove = null;
    toastTimer = setTimeout(() => { $("toast").hidden = true; }, bad ? 15000 : 6000);
  };
  clearTimeout(toastTimer);
  if (untilSeen) document.onpointermove = hideSoon;
  else hideSoon();
}

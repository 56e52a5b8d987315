// A query that can take long: the page shows its progress, and the next one ends it.
import { $ } from "../../common/static/dom.js";
import { request } from "./links.js";
import { capitalized, count } from "./words.js";

const POLL_MS = 600;
let running = null;

export async function longRequest(path) {
  running?.abort();
  const mine = new AbortController(), id = Math.random().toString(36).slice(2);
  running = mine;
  const timer = setInterval(async () => {
    const progress = await request("progress", { request_id: id }).catch(() => ({}));
    if (running === mine) showProgress(progress);
  }, POLL_MS);
  try {
    return await request(path, { request_id: id }, undefined, mine.signal);
  } finally {
    clearInterval(timer);
    if (running === mine) {
      running = null;
      showProgress({});
    }
  }
}

function showProgress({ step, done, parts }) {
  $("working").hidden = !step;
  if (!step) return;
  $("working").firstChild.textContent = `${capitalized(step)}: ${count(done)} of ${count(parts)} file${parts === 1 ? "" : "s"}`;
  $("working").lastChild.value = done / parts;
}

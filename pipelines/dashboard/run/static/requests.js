// The link holds what the page shows: stage, step, range of steps, and the other run.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";

export const params = () => new URLSearchParams(location.search);

export function setParams(changes) {
  const query = params();
  for (const [key, value] of Object.entries(changes)) {
    if (value) query.set(key, value);
    else query.delete(key);
  }
  history.replaceState(null, "", `${location.pathname}?${query}`.replace(/\?$/, ""));
}

export async function request(path, values) {
  const query = new URLSearchParams(Object.entries(values).filter(([, value]) => value));
  const answer = await fetch(`${SETTINGS.link}/${path}?${query}`).catch(() => {
    throw new Error("the dashboard does not answer; this page keeps trying");
  });
  const data = await answer.json().catch(() => ({}));
  if (answer.ok) return data;
  if (answer.status === 401) location.reload();  // the session has ended, and the page leads to the login
  throw new Error(typeof data.detail === "string" ? data.detail : `the request failed (${answer.status})`);
}

export function complain(error) {
  $("problem").textContent = error.message;
  $("problem").hidden = false;
}

import { playable } from "../../common/static/playable.js";
import { SETTINGS } from "../../common/static/settings.js";

export const media = (clip, kind) => `${SETTINGS.link}/clip/${clip.id}.${kind}?place=${clip.place}${clip.media ?? ""}`;
export const videoLink = (clip) => playable(media(clip, "mp4"));
export const thumbnail = (clip) => media(clip, "jpg") + (clip.frame && clip.frame !== "middle" ? `&frame=${clip.frame}` : ""); // of a search, the frame that matched
export const params = () => new URLSearchParams(location.search);
export const decisionParams = () => new URLSearchParams([...params()].filter(([key]) => key === "decision" || key === "rules"));
export const clipLink = (clip) => `${SETTINGS.link}/clip/${clip.id}?place=${clip.place}&${decisionParams()}`;

export async function request(path, extra, body, signal) {
  const query = params();
  for (const [key, value] of Object.entries(extra ?? {})) query.set(key, value);
  const post = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const response = await fetch(`${SETTINGS.link}/browse/${path}?${query}`, { ...post, signal }).catch(() => {
    throw new Error("the dashboard does not answer");
  });
  const data = await response.json().catch(() => ({}));
  if (response.ok) return data;
  const message = typeof data.detail === "string" ? data.detail : `the request failed (${response.status})`;
  throw Object.assign(new Error(message), { status: response.status, data });
}

export function setParams(changes, how = "replaceState") {
  const query = params();
  for (const [key, value] of Object.entries(changes)) {
    query.delete(key);
    for (const each of [value].flat()) if (each) query.append(key, each);
  }
  history[how](null, "", `${location.pathname}?${query}`.replace(/\?$/, ""));
}

export const isSearch = () => ["q", "like", "image"].some((key) => params().get(key));
export const isReview = () => params().has("review");
export const isAudit = () => isReview() && params().get("review") !== "queue";

// The changes that the Browse page shows, but the server does not have yet.
export const waiting = []; // those in the queue
export const failures = new Set();
export const drafts = new Map(); // texts, by field and clip id

export const hasFailed = (clip) => [...failures].some((change) => change.clips?.includes(clip.id));
export const draftOf = (clip, field) => drafts.get(`${field} ${clip.id}`);

// An empty caption restores the original; an empty transcript says that nobody speaks.
export const afterSaving = (clip, field, text) => text || (field === "caption" ? clip.details.caption.original : "");

export function textOf(clip, field) {
  const draft = draftOf(clip, field);
  return draft ? afterSaving(clip, field, draft.text) : clip.details?.[field]?.text;
}

export const count = (number) => number.toLocaleString("en-US").replaceAll(",", "\u202f");
export const clipsWord = (number) => `${count(number)} clip${number === 1 ? "" : "s"}`;
export const capitalized = (text) => text[0].toUpperCase() + text.slice(1);
export const clock = (seconds) => new Date(1000 * seconds).toISOString().slice(seconds < 3600 ? 14 : 11, 19).replace(/^0/, "");
export const span = (start, duration) => `${clock(start)} · ${duration.toFixed(1)} s`;
export const fileName = (uri) => (/^(?:zip|tar):\/\/(.*?)::/.exec(uri)?.[1] ?? uri).split("/").at(-1);
export const clipWords = (clip) => `${fileName(clip.uri)} at ${clock(clip.start)}`;
const despite = (clip) => (clip.overrides ? `, despite: ${clip.overrides}` : "");
export const verdictOf = (clip) => ({ keep: `kept by hand${despite(clip)}`, drop: "dropped by hand" })[clip.choice] ?? clip.why;

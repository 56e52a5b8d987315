// The Browse page's timeline of one source: its clips, cuts, short shots and other lost footage.
import { $, element } from "../../common/static/dom.js";
import { clipLink } from "./links.js";
import { offerScoring } from "./scoring.js";
import { stateOf } from "./tiles.js";
import { clock, fileName, span, verdictOf } from "./words.js";

const LABELLED_FRACTION = 0.07; // of the timeline; narrower gaps have only a tooltip

export function drawTimeline(source) {
  $("timeline").hidden = !source;
  if (!source) return;
  const at = (start, duration) => `left:${(100 * start) / source.duration}%;${duration ? `width:${(100 * duration) / source.duration}%` : ""}`;
  const lane = element("div", { className: "lane" });
  for (const [start, duration, why] of source.lost) lane.append(element("span", { className: "lost", style: at(start, duration), title: `${span(start, duration)} lost: ${why}` }));
  for (const [start, duration, why] of source.short) {
    const look = { className: why.includes(", and any") ? "short mixed" : "short", style: at(start, duration), title: `${span(start, duration)}: ${why}` };
    lane.append(element("span", look, duration > LABELLED_FRACTION * source.duration ? why : ""));
  }
  for (const clip of source.clips) {
    const title = `${span(clip.start, clip.duration)}: ${verdictOf(clip) || "kept"}`;
    const part = element("a", { href: clipLink(clip), style: at(clip.start, clip.duration), title, ariaLabel: title, tabIndex: -1 });
    Object.assign(part.dataset, { state: stateOf(clip), clip: clip.id });
    lane.append(part);
  }
  for (const start of source.cuts) lane.append(element("span", { className: "cut", style: at(start) }));
  const key = (kind, text, state = "") => {
    const mark = element("i", { className: `key ${kind}` });
    mark.dataset.state = state;
    return [mark, text];
  };
  const keys = [key("part", "kept", "kept"), key("part", "dropped", "dropped"), key("part", "dropped by hand", "drop"), key("short", "short shots"), key("lost", "lost"), key("cut", "cut")];
  $("timeline").replaceChildren(
    element("p", {}, element("b", { title: source.uri }, fileName(source.uri)), ...source.words.map((each) => element("span", {}, each))),
    lane,
    element("p", { className: "axis-line" }, element("span", {}, "0:00"), element("span", { className: "legend-keys" }, ...keys.flat()), element("span", {}, clock(source.duration))),
    ...(source.short_s ? [shortShotsNote(source)] : []),
  );
}

function shortShotsNote(source) {
  const words = `${source.short_s.toFixed(1)} s are in shots that were too short for a clip.`;
  const offer = element("button", { type: "button", className: "link changes", onclick: () => offerScoring("short") }, "Add short shots");
  const wayOut = source.can_add_short ? offer : element("span", {}, "To add them, curate again with a lower ", element("code", {}, "clips.min"), " and ", element("code", {}, "--add"));
  return element("p", { className: "short-note" }, element("span", {}, words), wayOut);
}

// The Review page: Browse's grid, a screenful at a time, with the queue's or the audit's answers on each tile.
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { choose } from "./edits.js";
import { closeClip } from "./inspector.js";
import { isAudit, isReview, params, request } from "./links.js";
import { inOrder } from "./order.js";
import { reach } from "./pages.js";
import { playTiles } from "./players.js";
import { allowed, queue, refreshed, send, sendAndShow, settled } from "./saving.js";
import { selectAll } from "./selection.js";
import { clips, current, grid, opened, setCurrent, view } from "./state.js";
import { drawTile } from "./tiles.js";
import { toast } from "./toast.js";
import { dropVideo, startBox } from "./videos.js";
import { go, load } from "./view.js";
import { capitalized, clipsWord, clipWords, fileName } from "./words.js";

const SEEN_MS = 250; // nobody looks at a screenful sooner, so an earlier Enter was meant for the one before
let start = 0; // the index of the screenful's first tile
let listing = null; // which `start` counts in
let shownAt = 0;

const isOnScreen = (index) => !isReview() || (index >= start && index < start + SETTINGS.screen);
const onScreen = () => clips.slice(start, start + SETTINGS.screen);

function button(text, key, act, properties = {}) {
  const onclick = (event) => {
    event.stopPropagation();
    event.currentTarget.blur(); // Enter is for the next screenful
    inOrder(() => act(event));
  };
  return element("button", { type: "button", onclick, ...properties }, text, key ? element("kbd", {}, key) : "");
}

function overrule(index) {
  const clip = clips[index];
  selectAll(false);
  setCurrent(index);
  return choose(clip.choice ? "" : clip.passes ? "drop" : "keep", { stay: true });
}

// Says that what was found in the clip, or in its whole video, is no overlay. Black bars are still cropped.
async function keepUncropped(index, wholeVideo) {
  const clip = clips[index];
  if (!allowed()) return;
  if (!clip.whole) return toast("this clip has no crop for an overlay");
  const body = () => ({ action: "overlay", rectangle: [0, 0, 1, 1], answer: false, clips: [clip.id], whole_videos: wholeVideo, listing });
  await sendAndShow({ body, words: () => `no crop for ${clipWords(clip)}`, clips: [clip.id], canRetry: true });
  const now = clips[index];
  if (now.choice ? now.choice === "keep" : now.passes) return;
  send({ body: () => ({ action: "choose", choices: { [clip.id]: "keep" } }), words: () => `keep ${clipWords(clip)}`, clips: [clip.id], joinsLast: true });
}

export function drawAnswers(index) {
  if (!view?.review) return;
  const clip = clips[index], tile = grid.children[index], { answers } = view.review;
  const state = `${clip.choice} ${clip.passes} ${clip.answer} ${Boolean(clip.whole)}`;
  if (tile.dataset.answers === state) return; // a new button would lose a click that has begun
  tile.dataset.answers = state;
  const flaw = (answer, i) => button(capitalized(answer), String(i + 1), () => toggleFlaw(index, answer), { ariaPressed: clip.answer === answer });
  const isKept = clip.choice ? clip.choice === "keep" : clip.passes;
  const buttons = answers?.slice(1).map(flaw) ?? [
    element("b", {}, isKept ? "Kept" : "Dropped"),
    button(clip.passes ? "Drop" : "Keep", clip.passes ? "D" : "K", () => overrule(index), { ariaPressed: clip.choice === (clip.passes ? "drop" : "keep") }),
    button("Box", "B", () => startBox(index), { title: "Mark a logo or subtitles, or remove a wrongly detected one" }),
  ];
  const title = "What was found is no overlay: keep the full frame. With Shift, in all clips of the video.";
  if (clip.whole) buttons.splice(2, 0, button("No crop", "F", (event) => keepUncropped(index, event.shiftKey), { title }));
  tile.querySelector(".answers")?.remove();
  tile.append(element("div", { className: "answers tools changes" }, ...buttons));
}

function sendAnswers(given) {
  const answers = Object.fromEntries(given.map((clip) => [clip.id, clip.answer]));
  send({ body: () => ({ action: "audit", answers }), words: () => `the audit of ${clipsWord(given.length)}`, clips: Object.keys(answers), canRetry: true });
}

function toggleFlaw(index, answer) {
  if (!allowed() || !isOnScreen(index)) return;
  clips[index].answer = clips[index].answer === answer ? view.review.answers[0] : answer;
  drawTile(index);
  sendAnswers([clips[index]]);
}

async function confirmScreen() {
  if (!allowed() || !onScreen().length) return;
  const ids = onScreen().map((clip) => clip.id);
  if (isAudit()) {
    for (const clip of onScreen()) clip.answer ??= view.review.answers[0];
    sendAnswers(onScreen());
  } else send({ body: () => ({ action: "confirm", clips: ids, listing }), words: () => `the review of ${clipsWord(ids.length)}`, clips: ids, canRetry: true });
  const next = start + ids.length;
  if (clips.length < next + SETTINGS.screen) {
    await queue;
    await refreshed;
  }
  await showScreen(next);
}

async function showScreen(first) {
  if (opened !== null) closeClip();
  await reach(Math.min(first + SETTINGS.screen, view.total) - 1);
  start = first;
  shownAt = performance.now();
  selectAll(false);
  showOffer(null);
  drawReview();
  grid.children[start]?.focus({ preventScroll: true });
}

function hint() {
  if (!isAudit()) return onScreen().length ? "Overrule the wrong verdicts. Dashed: possible overlays. Shaded: cut off." : "No verdict is left to review.";
  if (view.review.outdated) return "Draw a new sample to audit the decision as it is now.";
  if (!view.total) return "There is no sample of these clips. Review the queue first, then draw one.";
  if (!onScreen().length) return "This sample is complete.";
  return `Random clips ${start + 1} to ${start + onScreen().length} of ${view.total}. Mark the wrong verdicts; this changes no clip.`;
}

export function drawReview() {
  const review = view?.review;
  if (!review) return;
  if (listing !== view.listing) {
    [listing, start] = [view.listing, review.start];
    queueMicrotask(() => inOrder(() => showScreen(start)));
  }
  for (const each of $("review-modes").children) each.ariaPressed = each.value === params().get("review");
  $("review-hint").textContent = hint();
  $("review-lines").replaceChildren(...review.lines.slice(0, onScreen().length ? 2 : undefined).map((line) => element("p", {}, line)));
  $("review-next").hidden = !onScreen().length;
  $("review-next").firstChild.textContent = `The rest are ${review.answers?.[0] ?? "right"} `;
  $("review-back").hidden = !start;
  $("audit-draw").hidden = !isAudit() || onScreen().length > 0;
  $("empty").hidden = true;
  for (const index of clips.keys()) grid.children[index].hidden = !isOnScreen(index);
  playTiles(start, start + 2 * SETTINGS.screen);
}

// `offer` names the clip whose verdict was overruled, and the other clips of its video that have the same one.
export function showOffer(offer) {
  const index = clips.findIndex((each) => each.id === offer?.clip), clip = clips[index];
  if (!clip) return $("review-offer").replaceChildren();
  const keepAll = () => send({ body: () => ({ action: "choose", choice: "keep", clips: offer.others }), words: () => `keep ${clipsWord(offer.others.length)}`, canRetry: true });
  const drawBox = () => startBox(index, { isPresent: offer.kept, resets: true });
  $("review-offer").replaceChildren(
    `${fileName(clip.uri)} has ${offer.others.length} more ${offer.kept ? "kept" : "dropped for the same reason"}.`,
    offer.kept ? button("Drop the video", "", () => dropVideo(clip)) : button("Keep them too", "", keepAll),
    offer.box ? button(offer.kept ? "Box an overlay in all" : "Box a false overlay", "", drawBox) : "",
  );
}

// Browse's keys for the grid, as this page changes them.
export function reviewKeys(key, keys) {
  if (!view?.review || opened !== null) return keys;
  const enter = () => !key.repeat && key.timeStamp > shownAt + SEEN_MS && confirmScreen();
  if (!onScreen().length) return {};
  if (!isAudit()) return { ...keys, enter, f: () => keepUncropped(current, key.shiftKey) };
  const flaws = view.review.answers.slice(1).map((answer, i) => [i + 1, () => toggleFlaw(current, answer)]);
  const arrows = Object.entries(keys).filter(([name]) => name.startsWith("arrow"));
  return { ...Object.fromEntries([...arrows, ...flaws]), enter };
}

export function startReview() {
  if (!isReview()) return;
  $("review-modes").after($("decision"));
  for (const each of $("review-modes").children) each.onclick = () => { showOffer(null); go({ review: each.value }); };
  $("review-next").onclick = (event) => { if (event.timeStamp > shownAt + SEEN_MS) inOrder(confirmScreen); };
  $("review-back").onclick = () => inOrder(() => showScreen(Math.max(0, start - SETTINGS.screen)));
  $("audit-draw").onsubmit = async (event) => {
    event.preventDefault();
    const { size, seed } = event.target.elements;
    await settled();
    request("edit", null, { action: "draw", size: size.value, seed: seed.value || null }).then(() => load(), (error) => toast(error.message, { bad: true }));
  };
}

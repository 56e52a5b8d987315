// The Browse page's concepts: the panel that asks about one clip after another, while the grid shows the ranking.
import { $, options } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { forTarget } from "./edits.js";
import { media, params, request, videoLink } from "./links.js";
import { allowed, send, settled } from "./saving.js";
import { whenScored } from "./scoring.js";
import { selectedCount } from "./selection.js";
import { opened, view } from "./state.js";
import { toast } from "./toast.js";
import { go, load } from "./view.js";
import { capitalized, clipsWord, clipWords, clock, count, fileName, span } from "./words.js";

const NO_SEARCH = { q: null, like: null, image: null, not: null, min: null, cutoff: null, sort: null };
const SEEN_MS = 250; // nobody reacts sooner, so an earlier answer was not meant for the clip
const PROGRESS_MS = 500;
const skipped = new Set();
let asking = null; // the clip in the panel; null until the ranking has the last answer
let seenAt = Infinity; // from when on answers go to it
let seenTimer;
let answering = 0; // answers that are on their way
let ranked = null; // the listing in the grid, and the answers that it was made with

function ask(clip) {
  const video = $("concept-clip"), source = clip && videoLink(clip);
  asking = clip;
  if (source === video.getAttribute("src")) return;
  clearTimeout(seenTimer);
  seenAt = Infinity;
  drawAnswerButtons();
  $("concept-origin").textContent = clip ? `${fileName(clip.uri)} · ${span(clip.start, clip.duration)}` : "Ranking …";
  video.removeAttribute("poster");
  if (clip) video.src = source;
  else video.removeAttribute("src");
  video.load();
}

function clipAppeared(event) {
  if (!asking) return;
  if (event.type === "error") {
    event.target.poster = media(asking, "jpg");
    $("concept-origin").append(" · cannot be played");
  }
  clearTimeout(seenTimer);
  seenTimer = setTimeout(() => {
    seenAt = performance.now();
    drawAnswerButtons();
  }, SEEN_MS);
}

function drawAnswerButtons() {
  for (const button of $("concept-buttons").querySelectorAll("[data-answer]")) button.disabled = seenAt === Infinity;
}

export function drawConcept() {
  const concept = view?.concept, panel = $("concept");
  options($("concepts"), [["", "Concepts"], ...(view?.concepts ?? []).map((name) => [name, name])], concept?.name ?? "");
  $("concepts").hidden = !view?.concepts.length;
  $("answer-selected").hidden = panel.hidden = !concept;
  if (!concept || answering) return ask(null);
  const answers = JSON.stringify(concept.answers);
  if (ranked?.listing !== view.listing) ranked = { listing: view.listing, answers };
  if (ranked.answers !== answers) { // after an answer or an undo, here or in another tab
    ranked.answers = answers;
    ask(null);
    return void load({ stay: true });
  }
  if (document.body.classList.contains("busy")) return undefined;
  const given = Object.values(concept.answers), yes = given.filter(Boolean).length;
  ask(concept.asked.find((clip) => !skipped.has(clip.id)) ?? concept.asked[0] ?? null);
  $("concept-question").textContent = asking ? `Does this clip show “${concept.text || concept.name}”?` : "Every clip of this view has an answer.";
  $("concept-counts").textContent = `${count(concept.likely)} of ${clipsWord(view.total)} at 0.5 or more`;
  $("concept-answers").textContent = `Answers: ${yes} yes, ${given.length - yes} no${concept.unapplied ? `; ${concept.unapplied} not in the filter yet` : ""}`;
  if (!$("concept-filter").disabled) $("concept-filter").textContent = concept.is_filter ? "Update the filter" : "Use as a filter";
  $("concept-clip").hidden = $("concept-origin").hidden = $("concept-buttons").hidden = !asking;
  return undefined;
}

// A key that comes before its clip is refused, not held like others: it would answer for a clip that nobody has seen.
export function answerByKey(answer, key) {
  if (!view?.concept || key.repeat) return;
  const inGrid = selectedCount() > 0 || opened !== null; // an open clip hides the panel
  const isSeen = inGrid ? !document.body.classList.contains("busy") : key.timeStamp >= seenAt;
  if (isSeen) giveAnswer(answer, inGrid);
  else if (view.concept.asked.length) $("concept-refused").textContent = `${key.key.toUpperCase()} was not counted: it came before the clip was shown.`;
}

function giveAnswer(answer, inGrid) {
  if (!allowed()) return;
  const body = { action: "answer", text: view.concept.name, answer }, said = answer ? "yes" : "no", clip = asking;
  const sent = inGrid ? forTarget()(body, `${said} for`) : send({ body: () => ({ ...body, clips: [clip.id] }), words: () => `${said} for ${clipWords(clip)}`, clips: [clip.id], canRetry: true });
  answering += 1;
  sent.then(() => { answering -= 1; });
  $("concept-refused").textContent = "";
  ask(null);
}

function askConceptName() {
  if (!allowed()) return;
  const form = $("concept-dialog").firstElementChild;
  const words = (params().get("q") ?? "").toLowerCase().match(/[a-z][a-z0-9]*/g) ?? [];
  form.elements.name.value = words.filter((word) => !["a", "an", "the"].includes(word)).slice(0, 3).join("_");
  $("concept-problem").textContent = "";
  form.querySelector(".primary").textContent = "Start";
  let action = "create";
  form.onsubmit = async (event) => {
    event.preventDefault();
    const name = form.elements.name.value.trim();
    const answer = await request("concept", null, { action, name }).catch((error) => error);
    if (answer instanceof Error) {
      $("concept-problem").textContent = answer.message;
      return;
    }
    if (answer.queuedAt) return location.assign(answer.queuedAt);
    if (answer.offer) {
      action = "embed";
      $("concept-problem").textContent = answer.offer;
      form.querySelector(".primary").textContent = "Compute embeddings";
      return;
    }
    $("concept-dialog").close();
    document.activeElement.blur();
    const shown = { ...NO_SEARCH, concept: name };
    return action === "embed" ? whenScored(shown) : go(shown);
  };
  $("concept-dialog").showModal();
  form.elements.name.select();
}

async function useAsFilter() {
  if (!allowed()) return;
  const button = $("concept-filter"), began = performance.now();
  button.disabled = true;
  button.textContent = "Scoring all clips …";
  await settled();
  let isScoring = true;
  const timer = setInterval(async () => {
    const { step } = await request("concept").catch(() => ({}));
    if (isScoring) button.textContent = `${capitalized(step || "scoring all clips")} · ${clock((performance.now() - began) / 1000)}`;
  }, PROGRESS_MS);
  const answer = await request("concept", null, { action: "filter", name: params().get("concept") }).catch((error) => error);
  isScoring = false;
  clearInterval(timer);
  if (answer.decide) {
    button.textContent = "Opening Decide …";
    addEventListener("pageshow", () => location.reload(), { once: true }); // if Back restores this page as it was left
    return void location.assign(`${SETTINGS.link}?${answer.decide}`);
  }
  button.disabled = false;
  toast(answer.message, { bad: answer instanceof Error });
  load({ stay: true });
}

export function startConcepts() {
  $("make-concept").onclick = askConceptName;
  $("concepts").onchange = (event) => {
    event.target.blur();
    go({ ...NO_SEARCH, concept: event.target.value });
  };
  $("concept-clip").onloadeddata = $("concept-clip").onerror = clipAppeared;
  $("concept-filter").onclick = useAsFilter;
  $("concept-close").onclick = () => go({ concept: null });
  $("concept-skip").onclick = () => {
    if (asking) skipped.add(asking.id);
    drawConcept();
  };
  for (const button of document.querySelectorAll("[data-answer]")) {
    button.onclick = () => giveAnswer(button.dataset.answer === "yes", Boolean(button.closest("#actions")));
  }
}

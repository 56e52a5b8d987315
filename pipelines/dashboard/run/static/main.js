// A run's page asks for the run's status every few seconds, and for its curves when there are new steps.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { drawCharts, number, setActions } from "./charts.js";
import { complain, params, request, setParams } from "./requests.js";
import { showMore, showStep } from "./step.js";
import { followValidation } from "./validation.js";

const shownHtml = new Map();
let status = null, curves = null, latest = {};
let curvesKey = "", dataKey = "", asked = 0, timer;

// Replacing what has not changed would take the focus and the selection away.
function fill(id, html) {
  if (shownHtml.get(id) !== html) $(id).innerHTML = html;
  shownHtml.set(id, html);
  $(id).hidden = !html;
}

async function refresh() {
  const turn = ++asked;
  clearTimeout(timer);
  try {
    await update(() => turn === asked);
    if (turn === asked) $("problem").hidden = true;
  } catch (error) {
    if (turn === asked) complain(error);
  }
  if (turn === asked) timer = setTimeout(() => document.hidden || refresh(), SETTINGS.pollMs);
}

async function update(isCurrent) {
  const { stage, first, last, other } = Object.fromEntries(params());
  const found = await request("status", { stage });
  if (!isCurrent()) return;
  if (found.stage !== status?.stage) latest = {};
  status = found;
  fill("summary", status.summary);
  fill("notices", status.notices);
  fill("interruptions", status.interruptions);
  showTimes();
  showLatest();
  $("learning").hidden = $("step").hidden = !status.stage;
  $("step-number").max = status.step;
  if (!status.stage) return;
  const wanted = { stage: status.stage, first, last, other };
  await Promise.all([updateCurves(wanted, isCurrent), followValidation(status), updateData(wanted, isCurrent)]);
}

// The status does not say whether the other run has new steps.
async function updateCurves(wanted, isCurrent) {
  const key = JSON.stringify([wanted, status.step, status.written, status.interrupted]);
  if (key === curvesKey && !wanted.other) return;
  const found = await request("curves", wanted);
  if (!isCurrent()) return;
  const isSame = key === curvesKey && JSON.stringify(found) === JSON.stringify(curves);
  [curves, curvesKey] = [found, key];
  latest = curves.latest;
  showLatest();
  if (!isSame) draw();
}

async function updateData({ stage, other }, isCurrent) {
  const key = JSON.stringify([stage, other, status.state, status.step > 0]);
  if (key === dataKey) return;
  const found = await request("data", { stage, other });
  if (!isCurrent()) return;
  dataKey = key;
  fill("data", found.data);
  fill("differences", found.differences);
}

// In the visitor's own time zone.
function showTimes() {
  for (const time of document.querySelectorAll("time[data-at]")) time.textContent = new Date(1000 * time.dataset.at).toLocaleString();
  for (const time of document.querySelectorAll("time[data-in]")) {
    const end = new Date(Date.now() + 1000 * time.dataset.in), isToday = end.toDateString() === new Date().toDateString();
    time.textContent = end.toLocaleString([], { timeStyle: "short", ...(!isToday && { dateStyle: "medium" }) });
  }
}

function showLatest() {
  for (const [id, value] of [["latest-loss", latest.loss], ["latest-held-out", latest.heldOut]]) {
    $(id).textContent = value === undefined ? "none" : number(value);
    $(id).parentElement.hidden = latest.loss === undefined;
  }
  $("no-held-out").hidden = latest.heldOut !== undefined;
}

function draw() {
  if (!curves) return;
  const query = params(), reached = Math.max(status.step, curves.other.loss?.peaks.at(-1)[0] ?? 0, 1);
  $("all-steps").hidden = !query.has("last");
  drawCharts(curves, {
    first: Number(query.get("first")),
    last: Number(query.get("last") ?? reached),
    step: Number(query.get("step")),
    other: query.get("other"),
    interrupted: status.interrupted,
  }).catch(complain);
}

// A step or a range belongs to a stage, so the page then no longer follows the run into the next one.
function go(changes) {
  setParams({ stage: status?.stage, ...changes });
  refresh();
}

async function choose(step) {
  setParams({ stage: status.stage, step: Math.max(1, step) });
  draw();
  await showStep().catch(complain);
  $("step").scrollIntoView({ block: "nearest" });
}

setActions({ choose, zoom: (first, last) => go({ first, last }) });
$("summary").onclick = ({ target }) => {
  if (!target.dataset.stage) return;
  go({ stage: target.dataset.stage, first: null, last: null, step: null });
  showStep();
};
$("all-steps").onclick = () => go({ first: null, last: null });
$("log").onchange = draw;
$("choose-step").onsubmit = (event) => {
  event.preventDefault();
  choose($("step-number").valueAsNumber);
};
$("earlier").onclick = () => choose(Number(params().get("step") ?? status.step + 1) - 1);
$("later").onclick = () => choose(Math.min(status.step, Number(params().get("step")) + 1));
$("more").onclick = () => showMore().catch(complain);
if ($("other")) {
  $("other").value = params().get("other") ?? "";
  $("other").onchange = () => {
    setParams({ other: $("other").value });
    refresh();
  };
}
document.addEventListener("visibilitychange", () => document.hidden || refresh());
matchMedia("(prefers-color-scheme: dark)").onchange = draw;
await refresh();
if (params().has("step") && status?.stage) {
  setParams({ stage: status.stage });
  showStep().catch(complain);
}

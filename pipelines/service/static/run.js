// The service's part of a run's page: Stop, Resume, the log and the run file.
import {ask, askText, complain} from "./ask.js";

const POLL_MS = 2000, NEAR_END_PX = 20;
const [panel, stop, resume, refused, log, runFile] = ["controls", "stop", "resume", "refused", "run-log", "run-file"].map(id => document.getElementById(id));
const resuming = document.getElementById("resuming"), length = document.getElementById("length"), copy = document.getElementById("copy");
let stages = [], shownState = "";
const path = `/api/jobs/${panel.dataset.run}`, mayChange = panel.dataset.may === "true";

async function draw({state, submitted}) {
  stop.hidden = !mayChange || !["queued", "starting", "running", "stopping"].includes(state);
  stop.disabled = state === "stopping";
  stop.textContent = state === "stopping" ? "Stopping …" : "Stop";
  resuming.hidden = !mayChange || !["failed", "cancelled", "succeeded"].includes(state);
  resume.textContent = state === "succeeded" ? "Train further" : "Resume";
  resume.classList.toggle("primary", state !== "succeeded");
  length.required = state === "succeeded";
  if (state + submitted !== shownState && !resuming.hidden) await offerLength();
  shownState = state + submitted;
  copy?.replaceChildren(state === "failed" ? "Correct and start again" : "Start a copy");
}

// It is that of the stage in which the run has ended, and of the other expert's. One that is done is never shortened.
async function offerLength() {
  const {training} = await ask("GET", `${path}/progress`), {spec} = await ask("GET", path), last = (training?.stage_number ?? 1) - 1;
  const all = spec.stages.map((stage, index) => ({...stage, index, isDone: index < last}));
  stages = all.filter(stage => stage.index === last || (stage.expert && all[last].expert));
  Object.assign(length, {value: "", placeholder: all[last].steps, title: `Of ${stages.map(stage => stage.name).join(" and ")}`});
}

async function act(action, body) {
  refused.hidden = resume.disabled = true;
  try {
    await draw(await ask("POST", `${path}/${action}`, body));
  } catch (error) {
    complain(refused, error);
  }
  resume.disabled = false;
}

// The log follows its end, unless the reader has scrolled up.
async function showLog() {
  if (!log.open) return;
  const text = await askText(`${path}/logs`).catch(error => error.message) || "Nothing yet.";
  const box = log.querySelector("pre"), isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < NEAR_END_PX;
  if (text === box.textContent) return;
  box.textContent = text;
  if (isAtEnd) box.scrollTop = box.scrollHeight;
}

async function showRunFile() {
  if (runFile.open) runFile.querySelector("pre").textContent = await askText(`/jobs/${panel.dataset.run}/run.yaml`).catch(error => error.message);
}

async function refresh() {
  if (!document.hidden) {
    await ask("GET", path).then(draw).catch(() => {}); // the rest of the page says that the service is away
    await showLog();
  }
  setTimeout(refresh, POLL_MS);
}

stop.onclick = () => act("cancel");
resuming.onsubmit = event => {
  event.preventDefault();
  const longer = stages.filter(({isDone, steps}) => !isDone || length.valueAsNumber > steps);
  act("resume", length.value ? {changes: longer.map(({index}) => `stages.${index}.steps=${length.valueAsNumber}`)} : undefined);
};
log.ontoggle = showLog;
runFile.ontoggle = showRunFile;
refresh();

// The service's part of a run's page: Stop, Resume, the log and the run file.
import {ask, askText} from "./ask.js";

const POLL_MS = 2000, NEAR_END_PX = 20;
const [panel, stop, resume, refused, log, runFile] = ["controls", "stop", "resume", "refused", "run-log", "run-file"].map(id => document.getElementById(id));
const path = `/api/jobs/${panel.dataset.run}`, mayChange = panel.dataset.may === "true";

function draw({state}) {
  stop.hidden = !mayChange || !["queued", "starting", "running", "stopping"].includes(state);
  stop.disabled = state === "stopping";
  stop.textContent = state === "stopping" ? "Stopping …" : "Stop";
  resume.hidden = !mayChange || !["failed", "cancelled"].includes(state);
}

async function act(action) {
  refused.hidden = true;
  try {
    draw(await ask("POST", `${path}/${action}`));
  } catch (error) {
    Object.assign(refused, {hidden: false, textContent: error.message});
  }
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
    await ask("GET", path).then(draw, () => {}); // the rest of the page says that the service is away
    await showLog();
  }
  setTimeout(refresh, POLL_MS);
}

stop.onclick = () => act("cancel");
resume.onclick = () => act("resume");
log.ontoggle = showLog;
runFile.ontoggle = showRunFile;
refresh();

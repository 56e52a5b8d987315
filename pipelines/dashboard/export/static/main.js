// The form is the whole state: the link holds it, and every change asks for the plan again.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { setSource, unwatch, watch } from "./videos.js";

const EXPIRED = 410;
const TYPING_MS = 400, POLL_MS = 700, OTHER_JOB_POLL_MS = 2000, TOAST_MS = 12000;
const PLACE = ["trainer", "model", "split", "folder"];  // with the decision, these fields name the folder
const form = $("choices"), fields = form.elements;
let shown = {};
let asked = 0, typingTimer, toastTimer, isWriting = false;
let isChosen = false;  // the form has choices of this tab's own, which are not written yet
let edits = Promise.resolve();  // drops and their undos, one after the other

async function send(path, query = choices(), body) {
  const post = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const answer = await fetch(`${SETTINGS.link}/${path}?${new URLSearchParams(query)}`, post).catch(() => {
    throw new Error("the dashboard does not answer; is it still running?");
  });
  if (answer.ok) return answer;
  const { detail } = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(typeof detail === "string" ? detail : `error ${answer.status}`), { status: answer.status });
}
const request = async (...parts) => (await send(...parts)).json();
const choices = () => new URLSearchParams([...new FormData(form)].filter(([, value]) => value));

// Other pages link here with the decision alone. The tab keeps its last link, or a trip to the editor would lose it.
const storageKey = () => `export ${SETTINGS.link} ${fields.decision.value}`;

function toast(message, { bad = false, undo } = {}) {
  const [words, button] = $("toast").children;
  words.textContent = message;
  button.hidden = !undo;
  button.onclick = undo;
  $("toast").className = bad ? "bad" : "";
  $("toast").hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => { $("toast").hidden = true; }, TOAST_MS);
}
const complain = (error) => toast(error.message, { bad: true });

function setField(name, value) {
  const field = fields[name];
  if (field.type === "checkbox") field.checked = Boolean(value);
  else field.value = value;
  if (field.selectedIndex === -1) field.add(new Option(value, value, false, true));  // the plan says what is wrong with it
  if (value && field.closest("details")) field.closest("details").open = true;
}

// Offer only what this trainer has.
function fitForm() {
  const { models = [], batchSize } = SETTINGS.trainers[fields.trainer.value] ?? {}, model = fields.model.value;
  fields.model.replaceChildren(...models.map((each) => new Option(each || "none: copy clips", each)));
  if (models.includes(model)) fields.model.value = model;
  fields.batch_size.placeholder = batchSize ?? "";
  fields.batch_size.disabled = fields.batch_size.closest("label").hidden = !batchSize;
}

// Give the form these choices, and no others.
function fillForm(link) {
  const decision = fields.decision.value;
  form.reset();
  setField("decision", decision);
  if (link.has("trainer")) setField("trainer", link.get("trainer"));
  fitForm();
  for (const [name, value] of link) if (fields.namedItem(name)) setField(name, value);
}

function showWritten() {
  const place = [...shown.query].filter(([name]) => PLACE.includes(name));
  fillForm(new URLSearchParams([...place, ...Object.entries(shown.writtenWith)]));
  refresh();
}

function markOutdated() {
  document.body.classList.add("busy");
  $("write").disabled = $("download").hidden = true;
  clearTimeout(typingTimer);
  return ++asked;
}

async function refresh() {
  const turn = markOutdated(), query = choices();
  history.replaceState(null, "", `?${query}`);
  if (isChosen) sessionStorage.setItem(storageKey(), query);
  try {
    const plan = await request("export/plan", query);
    const tiles = plan.key ? await request("export/tiles", { key: plan.key, least: $("pieces").children.length }) : { html: "" };
    if (turn !== asked) return;
    shown = { ...plan, query, target: `${query.get("trainer")} ${query.get("model")}` };
    showPlan(tiles.html);
    const notice = await request("export/outdated", { decision: query.get("decision") }).catch(() => ({}));  // the plan says why
    if (turn === asked) $("outdated").innerHTML = notice.html ?? "";
  } catch (error) {
    if (turn === asked) complain(error);
  }
}

function showPlan(tiles) {
  $("summary").innerHTML = shown.summary;
  [...$("pieces").children].forEach(unwatch);
  $("pieces").replaceChildren();
  addTiles(tiles);
  fields.frames.placeholder = shown.lengths || "automatic";
  fields.size.placeholder = shown.size || "automatic";
  fields.folder.placeholder = shown.folder ? `…/${shown.folder.split("/").slice(-4).join("/")}` : "in the dataset";
  fields.split.closest("label").hidden = !shown.hasSplits && !fields.split.value;
  $("command").hidden = !shown.command;
  $("command").lastElementChild.textContent = shown.command ?? "";
  $("write").textContent = shown.key ? `Write ${shown.files.toLocaleString("en")} file${shown.files === 1 ? "" : "s"}` : "Write";
  $("write").disabled = !shown.key;
  $("effect").textContent = shown.effect ?? "";
  for (const field of fields) field.ariaInvalid = field.name === shown.field ? "true" : null;
  fields[shown.field]?.closest("details")?.setAttribute("open", "");
  showDownload();
  document.body.classList.remove("busy");
}

function showDownload() {
  $("download").hidden = !shown.isWritten;
  $("stale").hidden = !shown.stale || isWriting;
  const [words, button] = $("stale").children;
  words.textContent = `The written export is not what this page shows: ${shown.stale}.${shown.writtenWith ? "" : " Write it again."}`;
  button.hidden = !shown.writtenWith;
  if (shown.stale) $("outcome").lastElementChild.hidden = true;
  $("download").querySelector("a").href = `${SETTINGS.link}/export/archive?${shown.query}`;
  $("download").querySelector("code").textContent = shown.afterUnpacking ?? "";
}

// The dataset may have changed in another tab since this page was drawn.
async function downloadArchive(event) {
  event.preventDefault();
  const { key } = shown;
  await refresh();
  if (shown.key === key && !$("download").hidden) location.assign(event.target.href);
  else toast("Nothing was downloaded, because the dataset has changed. This page now shows it.", { bad: true });
}

function addTiles(html) {
  const before = $("pieces").children.length;
  $("pieces").insertAdjacentHTML("beforeend", html);
  [...$("pieces").children].slice(before).forEach(watch);
  $("more").hidden = $("pieces").children.length >= (shown.files ?? 0);
}

async function showMore() {
  const { key } = shown, offset = $("pieces").children.length;
  const { html } = await request("export/tiles", { key, offset });
  if (key === shown.key && offset === $("pieces").children.length) addTiles(html);
}

// Runs an edit of the dataset after the earlier ones, and shows the plan when the last one is done.
function edit(work) {
  $("outcome").hidden = true;
  markOutdated();
  edits = edits.then(work).catch(complain);
  const mine = edits;
  mine.then(() => mine === edits && refresh());
}

function drop(piece) {
  const query = shown.query;
  // Lengths are chosen to fit the clips. Unless they are fixed now, the drop could cut all other clips anew.
  if (!fields.frames.value) fields.frames.value = shown.lengths;
  if (shown.lengths) query.set("frames", shown.lengths);
  isChosen = true;
  piece.classList.add("dropping");
  edit(async () => {
    const dropped = await request("export/drop", query, { file: piece.dataset.file });
    const undo = () => {
      $("toast").hidden = true;
      edit(() => request("export/restore", query, dropped));
    };
    toast(`dropped from the decision ${query.get("decision")}`, { undo });
  });
}

function showProgress(line, done, total) {
  if (total) Object.assign(line.querySelector("progress"), { max: total, value: done });
  else line.querySelector("progress").removeAttribute("value");
}

async function followWriting(status) {
  const wasWriting = isWriting;
  isWriting = Boolean(status.running);
  $("writing").hidden = !isWriting;
  $("write").hidden = isWriting;
  if (isWriting) {
    showProgress($("writing"), status.done, status.total);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    return followWriting(await request("export/write", {}));
  }
  if (wasWriting) showOutcome(status);
}

// It stays on the page: whoever started a long job may be away when it ends.
function showOutcome(status) {
  const [message, next] = $("outcome").children;
  message.textContent = status.message ?? "The dashboard was restarted. Write the export again to resume.";
  next.hidden = !status.next;
  next.lastElementChild.textContent = status.next ?? "";
  $("outcome").classList.toggle("bad", Boolean(status.failed));
  $("outcome").hidden = false;
  $("outcome").scrollIntoView();
  refresh();
}

async function write() {
  $("write").disabled = $("outcome").hidden = $("download").hidden = $("stale").hidden = true;
  try {
    const status = await request("export/write", shown.query, { key: shown.key });
    isWriting = true;
    isChosen = false;
    sessionStorage.removeItem(storageKey());
    await followWriting(status);
  } catch (error) {
    complain(error);
    refresh();
  }
}

// Captions are made by the job that Browse starts too. A job that was started elsewhere is `unfinished`.
const scoring = (body) => request("browse/scoring", { decision: fields.decision.value }, body);

async function followJob(status) {
  const wasRunning = !$("captioning").hidden, wasUnfinished = !$("job").hidden;
  $("captioning").hidden = !status.job;
  $("job").hidden = !status.unfinished;
  $("job").textContent = status.unfinished?.words ?? "";
  if (status.job) {
    $("captioning").firstElementChild.textContent = status.job.words;
    showProgress($("captioning"), status.job.done, status.job.total);
  } else if (wasRunning) showOutcome(status.ended ?? { message: "The dashboard was restarted. Generate captions again to resume." });
  else if (wasUnfinished && !status.unfinished) refresh();
  if (!status.job && !status.unfinished?.running) return;
  await new Promise((resolve) => setTimeout(resolve, status.job ? POLL_MS : OTHER_JOB_POLL_MS));
  return followJob(await scoring());
}

async function caption() {
  if (!$("captioning").hidden) return;
  const { command, note, canStart } = await request("browse/scoring/command", { decision: fields.decision.value, action: "caption" });
  if (!canStart) return prompt(note, command);
  if (note && !confirm(note)) return;
  const status = await scoring({ action: "caption" });
  if (status.queuedAt) location.assign(status.queuedAt);
  else await followJob(status);
}

async function download(piece) {
  try {
    return await (await send("export/video", { key: shown.key, file: piece.dataset.file })).blob();
  } catch (error) {
    if (error.status === EXPIRED) refresh();
    throw error;
  }
}

// The link's choices, else those that this tab has not written yet, else those of the last written export.
async function firstChoices() {
  const link = new URLSearchParams(location.search);
  if (link.has("decision")) setField("decision", link.get("decision"));
  const hasChoices = [...link.keys()].some((name) => name !== "decision" && fields.namedItem(name));
  const chosen = hasChoices ? link : sessionStorage.getItem(storageKey());
  isChosen = chosen !== null;
  if (isChosen) return new URLSearchParams(chosen);
  const written = await request("export/written", { decision: fields.decision.value }).catch(() => ({}));  // the plan says why
  return new URLSearchParams(Object.entries(written).filter(([, value]) => value));
}

async function start() {
  fillForm(await firstChoices());
  $("fields").disabled = false;
  form.onsubmit = (event) => event.preventDefault();
  form.oninput = ({ target }) => {
    if (target === fields.trainer || target === fields.model) fields.frames.value = "";  // each takes other lengths
    isChosen = true;
    fitForm();
    markOutdated();
    $("outcome").hidden = true;
    typingTimer = setTimeout(refresh, target.type === "text" ? TYPING_MS : 0);
  };
  document.querySelector("main").onclick = ({ target }) => {
    const { field, value, focus } = target.dataset;
    if ("drop" in target.dataset) drop(target.closest(".piece"));
    if ("caption" in target.dataset) caption().catch(complain);
    if (!field) return;
    setField(field, value);
    isChosen = true;
    $("outcome").hidden = true;
    fields[focus]?.focus();
    refresh();
  };
  setSource({ keyOf: (piece) => `${shown.target} ${piece.dataset.file}`, download }); // a file's name says what it holds
  $("more").onclick = () => showMore().catch((error) => (error.status === EXPIRED ? refresh() : complain(error)));
  $("write").onclick = write;
  $("stale").lastElementChild.onclick = showWritten;
  $("download").querySelector("a").onclick = downloadArchive;
  $("writing").lastElementChild.onclick = () => request("export/stop", {}, {}).catch(complain);
  $("captioning").lastElementChild.onclick = () => scoring({ action: "stop" }).catch(complain);
  window.onpageshow = ({ persisted }) => {  // back from the editor
    if (!persisted) return;
    $("outcome").hidden = true;
    refresh();
  };
  refresh();
  request("export/write", {}).then(followWriting).catch(complain);
  scoring().then(followJob).catch(() => {});
}
start();

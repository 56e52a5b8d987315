// The service's page of jobs: the cluster, the form for a new job, and the list, which it keeps up to date.
import {ask, askText, ROOT} from "./ask.js";
import {Picker} from "./upload.js";
import {count, counted} from "./words.js";

const list = document.getElementById("jobs"), form = document.getElementById("submit");
const trouble = document.getElementById("trouble"), said = document.getElementById("said");
const search = document.getElementById("search"), sort = document.getElementById("sort"), pause = document.getElementById("pause");
const shown = new Map();
const POLL_MS = 2000, NODES_UNFOLDED = 4, TOO_LARGE = 413, ENDED_PER_POLL = 5, PROBLEMS_SHOWN = 5;
let isRayDown = false;
const ENDED = ["succeeded", "failed", "cancelled"], ACTIVE = ["running", "starting", "stopping"];
const STATES = [...ACTIVE, "uploading", "queued", "failed", "cancelled", "succeeded"];
const ACTIONS = {curate: "submitted", add: "videos added", score: "scores added", resume: "resumed", train: "submitted"};
const LOOPBACK = /^https?:\/\/(127\.[\d.]+|localhost|0\.0\.0\.0|\[::1?\])(:|\/|$)/;
const ORDERS = {
  newest: (a, b) => (b.job.history[0] ?? b.job).submitted.localeCompare((a.job.history[0] ?? a.job).submitted),
  name: (a, b) => a.job.id.localeCompare(b.job.id, undefined, {numeric: true}),
  state: (a, b) => STATES.indexOf(a.job.state) - STATES.indexOf(b.job.state),
  owner: (a, b) => a.job.owner.localeCompare(b.job.owner),
  kept: (a, b) => (b.progress?.kept?.seconds ?? -1) - (a.progress?.kept?.seconds ?? -1),
};

function make(tag, text, name) {
  const node = document.createElement(tag);
  if (text !== undefined) node.textContent = text;
  if (name) node.className = name;
  return node;
}

const link = (text, path) => Object.assign(make("a", text), {href: ROOT + path});
const pageOf = (id, isRun) => `/${isRun ? "r" : "d"}/${id}`;

function clock(seconds) {
  seconds = Math.round(seconds);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${seconds % 60} s`;
  return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds % 3600 / 60)} min`;
}

const lines = text => text.split("\n").map(line => line.trim()).filter(Boolean);
const date = time => new Date(time).toLocaleString([], {dateStyle: "medium", timeStyle: "short"});
const tookSeconds = turn => turn.finished && turn.started >= turn.submitted ? (new Date(turn.finished) - new Date(turn.started)) / 1000 : 0;

// The spec that the form says. An empty field is left out, because a default that is sent would override the preset.
function spec() {
  const data = {};
  for (const field of form.elements) {
    if (!field.name || (!field.required && field.value.trim() === "")) continue;
    const kind = field.dataset.kind;
    let value = field.value.trim();
    if (kind === "switch") value = value === "true";
    else if (kind === "number" || (kind === "choice" && /^\d+$/.test(value))) value = Number(value);
    else if (kind === "lines") value = lines(value);
    else if (kind === "data") {
      try { value = JSON.parse(value); }
      catch { throw Object.assign(new Error(`${field.name} is not JSON`), {faults: {[field.name]: "is not JSON"}}); }
    }
    const keys = field.name.split("."), last = keys.pop();
    let below = data;
    for (const key of keys) {
      below[key] ??= {};
      below = below[key];
    }
    below[last] = value;
  }
  return data;
}

// Say what is wrong beside the fields that it is wrong with, and go to the first of them. Returns their labels.
function mark(faults) {
  const named = [...form.elements].filter(field => field.name), within = (key, section) => key === section || key.startsWith(`${section}.`);
  for (const field of named) {
    field.removeAttribute("aria-invalid");
    document.getElementById(`${field.id}-fault`).hidden = true;
  }
  for (const [key, text] of Object.entries(faults)) {
    const field = named.find(each => within(key, each.name) || within(each.name, key));
    if (!field) continue;
    field.setAttribute("aria-invalid", "true");
    const fault = document.getElementById(`${field.id}-fault`);
    fault.textContent = text;
    fault.hidden = false;
  }
  const marked = named.filter(field => field.getAttribute("aria-invalid")), [first] = marked;
  for (let around = first?.closest("details"); around; around = around.parentElement.closest("details")) around.open = true;
  first?.focus();
  return marked.map(field => field.labels[0].textContent);
}

document.addEventListener("change", event => {
  if (!event.target.matches(".folders")) return;
  const uris = event.target.closest(".field").querySelector("textarea");
  uris.value = [...lines(uris.value), event.target.value].join("\n");
  event.target.value = "";
});

// A form's drop zone, unless uploads are off. With files in it, or with `isOptional`, the form needs no other videos.
function pickerOf(parent, uris, job, isOptional = false) {
  const node = parent.querySelector(".picker");
  const picker = node && new Picker(node, job, () => { uris.required = !isOptional && !picker.files.size; });
  uris.required = !isOptional;
  return picker;
}

const chosen = form && pickerOf(form, form.elements["input.uris"]);

// The upload runs in the job's own row, where it can also be repeated.
function uploadTo(job) {
  const {adding, picker} = openAdding(draw(job, null), error => withdraw(job.id, picker, error));
  arrange();
  picker.takeFrom(chosen);
  adding.requestSubmit();
}

// A new job whose files are over the limit has got none of them, so it goes back into the form.
async function withdraw(id, picker, error) {
  chosen.takeFrom(picker);
  document.getElementById("new").open = true;
  Object.assign(said, {className: "said bad", textContent: error.message});
  await ask("POST", `/api/jobs/${id}/cancel`);
  await ask("DELETE", `/api/jobs/${id}`);
  shown.delete(id);
  arrange();
}

form?.addEventListener("submit", async event => {
  event.preventDefault();
  const button = form.querySelector("button.main");
  if (button.disabled) return;
  button.disabled = true;
  mark({});
  said.className = "said";
  said.textContent = "Checking …";
  try {
    const hasFiles = chosen?.files.size > 0;
    if (hasFiles) await chosen.checkUsable();
    const job = await ask("POST", hasFiles ? "/api/jobs?upload=true" : "/api/jobs", spec());
    said.textContent = hasFiles ? "" : `${job.id} is in the queue.`;
    document.getElementById("new").open = false;
    if (hasFiles) uploadTo(job);
    refresh();
  } catch (error) {
    said.className = "said bad";
    const labels = mark(error.faults ?? {});
    said.textContent = labels.length ? `Nothing was submitted. Correct ${labels.join(" and ")}.` : error.message;
  }
  button.disabled = false;
});

function openAdding(parts, whenTooLarge) {
  const adding = document.getElementById("adding").content.firstElementChild.cloneNode(true);
  const {id} = parts.job, isWaiting = parts.job.state === "uploading" || Boolean(parts.progress?.has_unfinished_upload);
  const fields = adding.querySelector("fieldset"), fault = adding.querySelector(".said");
  adding.classList.add("whole");
  parts.node.append(adding);
  const picker = pickerOf(adding, adding.elements.uris, id, isWaiting);
  adding.addEventListener("submit", async event => {
    event.preventDefault();
    if (fields.disabled) return;
    const uris = lines(adding.elements.uris.value), hasFiles = picker?.files.size > 0;
    [fields.disabled, parts.add.disabled, fault.textContent, parts.uploaded.textContent] = [true, true, "", ""];
    const stateBefore = parts.job.state, isCancelled = () => parts.job.state === "cancelled" && stateBefore !== "cancelled";
    try {
      if (hasFiles) await picker.checkUsable();
      if (hasFiles) parts.uploaded.textContent = await picker.send(id, isCancelled);
      const hasVideos = hasFiles && (await picker.listing()).is_curated; // photos are not
      if (hasVideos || uris.length || !hasFiles) await ask("POST", `/api/jobs/${id}/inputs`, {uris, uploads: hasVideos || (isWaiting && !uris.length)});
      adding.remove();
    } catch (error) {
      fault.textContent = error.message;
      if (error.status === TOO_LARGE && whenTooLarge) await whenTooLarge(error).catch(() => {}); // the row then stays
    }
    whenTooLarge = null; // on a second attempt, the job may have files
    fields.disabled = parts.add.disabled = false;
    parts.isOutdated = true;
    refresh();
  });
  return {adding, picker};
}

// What is resumed is the upload: with the files that are still chosen, or else once they are dropped again.
function resumeUpload(parts) {
  const adding = parts.node.querySelector(".adding") ?? openAdding(parts).adding;
  if (adding.querySelector(".clear")?.hidden === false) adding.requestSubmit();
  else adding.querySelector("button, textarea").focus();
}

function entry(id, isRun) {
  const parts = {
    node: make("div"), name: make("span", id, "name"), state: make("span"), sent: make("p", "", "soft"),
    result: make("p", "", "result"), counts: make("p", "", "soft"), links: make("p", "", "soft links"), acts: make("div", undefined, "actions"),
    bar: make("progress", undefined, "whole"), status: make("p", "", "status whole"), errors: make("p", "", "soft whole"),
    history: make("details", undefined, "history whole"), log: make("pre", "", "log whole"), uploaded: make("p", "", "soft whole"),
    problems: make("div", undefined, "whole"),
  };
  const head = make("div"), outcome = make("div");
  head.append(parts.name, parts.state, parts.sent);
  outcome.append(parts.result, parts.counts, parts.links);
  parts.history.append(make("summary", "History"), make("div"));
  parts.log.hidden = true;
  parts.node.dataset.job = id;
  parts.node.append(head, outcome, parts.acts, parts.bar, parts.status, parts.errors, parts.uploaded, parts.problems, parts.history, parts.log);
  const button = (name, text, what) => {
    parts[name] = make("button", text);
    parts[name].addEventListener("click", async event => {
      if (event.detail > 1 && name !== "show") return; // the first click of a double click has done it
      parts[name].disabled = true;
      try { await what(); } catch (error) { alert(error.message); }
      parts[name].disabled = false;
      refresh();
    });
    parts.acts.append(parts[name]);
  };
  parts.open = link(isRun ? "Loss and samples" : "Results", pageOf(id, isRun));
  parts.live = link("Live", `/d/${id}/live`);
  parts.train = link("Train", `/jobs/${id}/train`);
  parts.acts.append(parts.open, parts.live, parts.train);
  button("show", "Log", async () => { parts.log.hidden = !parts.log.hidden; });
  button("add", "Add videos", async () => {
    const adding = parts.node.querySelector(".adding");
    if (adding) adding.remove();
    else openAdding(parts).adding.querySelector("button, textarea").focus();
  });
  button("cancel", isRun ? "Stop" : "Cancel", () => ask("POST", `/api/jobs/${id}/cancel`));
  button("resume", "Resume", () => hasUploadLeft(parts) ? resumeUpload(parts) : ask("POST", `/api/jobs/${id}/resume`));
  button("retry", "Retry failed videos", () => ask("POST", `/api/jobs/${id}/resume?retry_failed=true`));
  button("tidy", "Remove broken uploads", async () => {
    if (!confirm(`Delete ${counted(parts.progress.broken_uploads, "uploaded video")} of ${id} that could not be read?`)) return;
    await ask("DELETE", `/api/jobs/${id}/uploads/broken`);
    parts.isOutdated = true;
  });
  button("remove", "Delete", async () => {
    const holders = await ask("GET", `/api/jobs/${id}/holders`);
    const held = `${id} is still needed:\n\n${holders.map(each => `• ${each.about}\n`).join("")}\nThey will lose this data for good. `;
    if (!confirm(`${holders.length ? held : ""}Delete ${id} and ${isRun ? "all its checkpoints and models" : "its whole dataset"}?`)) return;
    await ask("DELETE", `/api/jobs/${id}?${new URLSearchParams(holders.map(each => ["despite", each.id]))}`);
  });
  parts.remove.classList.add("bad");
  return parts;
}

const stateWord = (state, isRun) => isRun && state === "cancelled" ? "stopped" : state;
const isOutOfReach = job => isRayDown && ACTIVE.includes(job.state);
const shownState = job => isOutOfReach(job) ? "unknown" : job.only_scoring_failed ? "succeeded" : stateWord(job.state, job.kind === "run");
const hasUploadLeft = ({job, progress}) => Boolean(progress?.has_unfinished_upload) && !job.only_scoring_failed;

function turnWords(turn, isRun) {
  const took = tookSeconds(turn), state = stateWord(turn.ended ?? turn.state, isRun);
  return [`${date(turn.submitted)}: ${ACTIONS[turn.action]}`, took ? `${state} after ${clock(took)}` : state, turn.message].filter(Boolean).join(" · ");
}

function resultWords(progress) {
  const kept = progress.kept;
  if (!kept) return progress.clips ? `${counted(progress.clips, "clip")} so far` : "";
  const behind = progress.state !== "succeeded" && progress.clips > kept.candidates ? `; outdated: there are now ${count(progress.clips)}` : "";
  return `${count(kept.clips)} of ${counted(kept.candidates, "clip")} kept, ${clock(kept.seconds)}${behind}`;
}

function statusWords(job, progress) {
  if (job.state === "uploading" && progress?.photos) return "Train on its photos, or add videos.";
  if (isOutOfReach(job)) return `It was ${job.state} when Ray last answered.`;
  if (ENDED.includes(job.state) && progress?.has_unfinished_upload) return "Its upload is unfinished. Drop the same files on Add videos, or press Add there without files to curate those that have arrived.";
  const facts = [job.waits_for && `It ${job.waits_for}.`, progress?.stage];
  if (progress?.video_hours_per_hour) facts.push(`${clock(3600 * progress.video_hours_per_hour)} of video per hour`);
  if (progress?.stage === "curating" && progress.left_s !== null) facts.push(`about ${clock(progress.left_s)} left`);
  if (progress?.training?.left_s) facts.push(`about ${clock(progress.training.left_s)} left in this stage, until ${date(Date.now() + 1000 * progress.training.left_s)}`);
  if (job.only_scoring_failed) return `Its clips can be used as before, but the captions or scores were not added. For the operator: ${job.message}`;
  return [...facts, job.message].filter(Boolean).join(" · ");
}

function errorWords({errors, failed_examples, without_clips}) {
  const {sources: {input_changed, ...sources} = {}, ...scores} = errors;
  const named = (n, names = []) => names.length ? ` (${names.join(", ")}${n > names.length ? ", …" : ""})` : "";
  const videos = Object.entries(sources).map(([reason, n]) => `${counted(n, "video")} failed: ${reason.replaceAll("_", " ")}${named(n, failed_examples[reason])}`);
  const changed = input_changed ? [`${counted(input_changed, "changed video")} to be curated again`] : [];
  const clips = Object.entries(scores).map(([score, {unscored}]) => `${score} failed on ${counted(unscored, "clip")}`);
  const empty = without_clips ? [`${counted(without_clips, "video")} gave no clip`] : [];
  return [...videos, ...empty, ...changed, ...clips].join(" · ");
}

function drawErrors(parts, job, progress) {
  const words = errorWords(progress), problems = Object.entries(progress.caption_problems).map(([name, why]) => `${name}: ${why}.`);
  if (parts.errors.dataset.words !== words) parts.errors.replaceChildren(...words ? [`${words} · `, link("Errors", `/d/${job.id}/errors`)] : []);
  parts.errors.dataset.words = words;
  const more = problems.length > PROBLEMS_SHOWN ? [`${counted(problems.length - PROBLEMS_SHOWN, "more file")} of the last upload had unused captions.`] : [];
  parts.problems.replaceChildren(...[...problems.slice(0, PROBLEMS_SHOWN), ...more].map(text => make("p", text, "said bad")));
}

function drawTraining(parts, job, training) {
  const workers = `${job.workers.replace(":", " to ")} ${job.gpus ? "GPU" : "CPU"} worker${job.workers === "1" ? "" : "s"}`;
  parts.result.textContent = training ? `${training.stage}: step ${count(training.step)} of ${count(training.steps)}` : "Training run";
  const loss = training?.loss != null && `loss ${training.loss.toFixed(4)}`;
  parts.counts.textContent = [training && `stage ${training.stage_number} of ${training.stages}`, loss, workers].filter(Boolean).join(" · ");
  parts.bar.value = training?.fraction ?? 0;
}

// A run links to what it reads, and that links back.
function drawLinks(job, jobs) {
  const isRun = job.kind === "run", {links} = shown.get(job.id);
  const others = jobs.filter(other => isRun ? job.reads.includes(other.id) : other.reads.includes(job.id));
  const names = others.map(other => other.id).join(" ");
  if (links.dataset.names === names) return;
  links.dataset.names = names;
  links.replaceChildren(...names ? [isRun ? "reads" : "runs:"] : [], ...others.map(other => link(other.id, pageOf(other.id, other.kind === "run"))));
}

function draw(job, progress) {
  const isRun = job.kind === "run";
  if (shown.get(job.id)?.job.kind !== job.kind) shown.set(job.id, entry(job.id, isRun));
  const parts = Object.assign(shown.get(job.id), {job, progress}), ended = ENDED.includes(job.state);
  const mine = list.dataset.admin === "true" || (list.dataset.may === "true" && job.owner === list.dataset.me);
  const turns = [...job.history, job], took = turns.reduce((sum, turn) => sum + tookSeconds(turn), 0);
  parts.node.className = `job ${job.state}`;
  parts.state.textContent = job.place ? `queued, no. ${job.place}` : shownState(job);
  parts.state.className = `state ${shownState(job)}`;
  parts.sent.textContent = [job.owner, `sent ${date(turns[0].submitted)}`, ended && took && `took ${clock(took)}`].filter(Boolean).join(" · ");
  parts.status.textContent = statusWords(job, progress);
  parts.history.hidden = !job.history.length;
  parts.history.lastChild.replaceChildren(...turns.map(turn => make("div", turnWords(turn, isRun))));
  if (isRun) drawTraining(parts, job, progress?.training);
  else if (progress) {
    const videos = progress.sources ? `${count(progress.sources_done)} of ${counted(progress.sources, "video")}` : counted(progress.sources_done, "video");
    parts.result.textContent = [resultWords(progress), progress.photos && counted(progress.photos, "photo")].filter(Boolean).join(", and ");
    parts.counts.textContent = progress.sources || progress.sources_done ? `${videos} done${progress.video_s ? `, ${clock(progress.video_s)} long` : ""}` : "";
    drawErrors(parts, job, progress);
    parts.bar.max = progress.sources || 1;
    parts.bar.value = progress.sources ? progress.sources_done : 0;
  }
  parts.bar.hidden = !ACTIVE.includes(job.state);
  parts.train.hidden = !(progress?.kept?.clips || (progress?.photos && !ACTIVE.includes(job.state))) || list.dataset.may !== "true";
  parts.live.hidden = isRun || ended || ["queued", "uploading"].includes(job.state);
  parts.open.hidden = !isRun && !progress?.sources_done; // without clips its pages say what went wrong
  parts.cancel.hidden = ended || !mine;
  parts.resume.hidden = !ended || job.state === "succeeded" || !mine;
  parts.resume.textContent = job.only_scoring_failed ? "Try scoring again" : "Resume";
  parts.retry.hidden = !ended || !mine || !progress?.failed;
  parts.tidy.hidden = !ended || !mine || !progress?.broken_uploads;
  parts.remove.hidden = !ended || !mine;
  parts.add.hidden = isRun || !mine || !(ended || job.state === "uploading");
  return parts;
}

// Rows are put in again only when their order changes, since that takes the focus from a field in one.
function arrange() {
  const words = search.value.toLowerCase().split(/\s+/), none = document.getElementById("none");
  const matches = job => words.every(word => `${job.id} ${job.owner} ${job.state} ${shownState(job)} ${job.kind === "run" ? "training" : "job"}`.toLowerCase().includes(word));
  const found = [...shown.values()].filter(({job, node}) => matches(job) || node.querySelector(".adding")); // an upload needs its form on the page
  const nodes = found.sort(ORDERS.newest).sort(ORDERS[sort.value]).map(parts => parts.node);
  if (nodes.length !== list.children.length || nodes.some((node, k) => node !== list.children[k])) list.replaceChildren(...nodes);
  none.hidden = nodes.length > 0;
  none.textContent = shown.size ? "No job matches the search." : "There is no job yet.";
}

function drawQueue({paused_by}) {
  Object.assign(document.getElementById("paused"), {hidden: !paused_by, textContent: `${paused_by} has paused the queue. Nothing starts, and what runs continues.`});
  if (pause) Object.assign(pause, {hidden: false, value: paused_by ? "resume" : "pause", textContent: paused_by ? "Resume queue" : "Pause queue"});
}

async function refresh() {
  try {
    const earlier = [...shown.keys()]; // a job that is submitted meanwhile is not in the answer
    const jobs = await ask("GET", "/api/jobs");
    for (const job of jobs) {
      const known = shown.get(job.id), hasEndedBefore = job.finished && known?.progress && known.job.finished === job.finished;
      if (!hasEndedBefore || known.isOutdated) {
        if (known) known.isOutdated = false;
        draw(job, await ask("GET", `/api/jobs/${job.id}/progress`).catch(() => null));
      }
      drawLinks(job, jobs);
      const parts = shown.get(job.id);
      if (!parts.log.hidden) {
        const text = await askText(`/api/jobs/${job.id}/logs`).catch(error => error.message);
        if (text !== parts.log.textContent) { parts.log.textContent = text || "Nothing yet."; parts.log.scrollTop = parts.log.scrollHeight; }
      }
    }
    for (const id of earlier) if (!jobs.some(job => job.id === id)) shown.delete(id);
    arrange();
    drawQueue(await ask("GET", "/api/queue"));
    trouble.hidden = true;
  } catch (error) {
    trouble.textContent = `The service does not answer: ${error.message}`;
    trouble.hidden = false;
  }
}

// People edit a dataset after its job has ended. Counting its clips is expensive, so its saved decision tells when to.
async function noticeEdits() {
  const ended = [...shown.values()].filter(({job, progress, node}) => job.kind === "job" && ENDED.includes(job.state) && progress && node.isConnected);
  for (const parts of ended.sort((a, b) => (a.lookedAt ?? 0) - (b.lookedAt ?? 0)).slice(0, ENDED_PER_POLL)) {
    parts.lookedAt = Date.now();
    const kept = await ask("GET", `/api/jobs/${parts.job.id}/kept`).catch(() => parts.progress?.kept);
    parts.isOutdated ||= JSON.stringify(kept) !== JSON.stringify(parts.progress?.kept);
  }
}

function fact(number, words) {
  const node = make("div", undefined, "plain");
  node.append(make("b", number), make("span", words));
  return node;
}

// Of all these nodes: how many CPUs or GPUs there are, and how many are busy. Ray does not always say the second.
function load(nodes, kind) {
  const total = nodes.reduce((sum, node) => sum + node[kind], 0), busy = nodes.map(node => node[`busy_${kind}`]);
  return {total, busy: busy.includes(null) ? null : busy.reduce((sum, each) => sum + each, 0)};
}

function loadFact({total, busy}, name) {
  if (!total || busy === null) return fact(count(total), name);
  const node = fact(`${count(busy)} of ${count(total)}`, `${name} busy, ${count(total - busy)} free`);
  node.append(Object.assign(make("progress"), {max: total, value: busy}));
  return node;
}

function nodeRow(node) {
  const words = ({total, busy}) => !total ? "–" : busy === null ? count(total) : `${count(busy)} busy, ${count(total - busy)} free`;
  const row = make("tr"), cells = [node.is_head ? `${node.host} (head)` : node.host, words(load([node], "cpus")), words(load([node], "gpus"))];
  row.append(...cells.map(text => make("td", text)));
  return row;
}

async function refreshCluster() {
  const cluster = await ask("GET", "/api/cluster").catch(() => null); // the list of jobs says that the service is away
  if (!cluster) return;
  isRayDown = Boolean(cluster.message);
  const {nodes} = cluster, each = document.getElementById("nodes");
  Object.assign(document.getElementById("ray-down"), {hidden: !cluster.message, textContent: cluster.message ?? ""});
  // The server's loopback address would lead a visitor to their own computer.
  const ray = document.getElementById("ray");
  ray.hidden = !cluster.dashboard || (LOOPBACK.test(cluster.dashboard) && ray.dataset.isNear !== "true");
  if (!ray.hidden) ray.href = cluster.dashboard;
  const aside = new Set(cluster.set_aside.map(each => each.node)).size;
  const totals = [fact(count(nodes.length), nodes.length === 1 ? "node" : "nodes"), loadFact(load(nodes, "cpus"), "CPUs"), loadFact(load(nodes, "gpus"), "GPUs"), fact(count(aside), `${aside === 1 ? "node" : "nodes"} set aside`)];
  document.getElementById("totals").replaceChildren(...nodes.length ? totals : []);
  document.getElementById("set-aside").replaceChildren(...cluster.set_aside.map(({node, job, reason}) => make("p", `${node} is set aside by ${job}: ${reason}`)));
  if (each.hidden) each.open = nodes.length > 1 && nodes.length <= NODES_UNFOLDED;
  each.hidden = !nodes.length;
  each.querySelector("tbody").replaceChildren(...nodes.map(nodeRow));
}

async function repeat(work) {
  await work();
  setTimeout(repeat, POLL_MS, work);
}

search.addEventListener("input", arrange);
sort.addEventListener("change", arrange);
pause?.addEventListener("click", () => ask("POST", `/api/queue/${pause.value}`).then(refresh, error => alert(error.message)));
repeat(refresh);
repeat(refreshCluster);
repeat(noticeEdits);

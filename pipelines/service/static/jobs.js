// The service's page of jobs: the form for a new one, and the list, which it keeps up to date.
const list = document.getElementById("jobs"), form = document.getElementById("submit");
const trouble = document.getElementById("trouble"), said = document.getElementById("said");
const shown = new Map();

async function ask(method, path, body) {
  const answer = await fetch(path, {method, headers: body ? {"Content-Type": "application/json"} : {}, body: body && JSON.stringify(body)});
  if (answer.status === 401) location.assign("/login?next=/jobs");
  const data = answer.status === 204 ? null : await answer.json();
  if (!answer.ok) throw Object.assign(new Error(data.detail), {faults: data.faults});
  return data;
}

function make(tag, text, name) {
  const node = document.createElement(tag);
  if (text !== undefined) node.textContent = text;
  if (name) node.className = name;
  return node;
}

function clock(seconds) {
  seconds = Math.round(seconds);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${seconds % 60} s`;
  return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds % 3600 / 60)} min`;
}

// The spec that the form says. An empty field is left out, because a default that is sent would override the preset.
function spec() {
  const data = {};
  for (const field of form.elements) {
    if (!field.name || (!field.required && field.value.trim() === "")) continue;
    const kind = field.dataset.kind;
    let value = field.value.trim();
    if (kind === "switch") value = value === "true";
    else if (kind === "number" || (kind === "choice" && /^\d+$/.test(value))) value = Number(value);
    else if (kind === "lines") value = value.split("\n").map(line => line.trim()).filter(Boolean);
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

// Say what is wrong beside the fields that it is wrong with, and go to the first of them.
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
  const first = named.find(field => field.getAttribute("aria-invalid"));
  for (let around = first?.closest("details"); around; around = around.parentElement.closest("details")) around.open = true;
  first?.focus();
}

document.getElementById("folders")?.addEventListener("change", event => {
  const uris = form.elements["input.uris"];
  uris.value = [...uris.value.split("\n").filter(line => line.trim()), event.target.value].join("\n");
  event.target.value = "";
});

form?.addEventListener("submit", async event => {
  event.preventDefault();
  mark({});
  said.className = "said";
  said.textContent = "Checking …";
  try {
    const job = await ask("POST", "/api/jobs", spec());
    said.textContent = `${job.id} is in the queue.`;
    document.getElementById("new").open = false;
    refresh();
  } catch (error) {
    said.className = "said bad";
    said.textContent = error.message;
    mark(error.faults ?? {});
  }
});

function entry(id) {
  const node = make("div", undefined, "job");
  node.dataset.job = id;
  const parts = {node, head: make("div"), bar: make("progress"), line: make("p"), errors: make("p", "", "hint"), acts: make("div", undefined, "actions"), log: make("pre", "", "log")};
  parts.name = make("span", id, "name");
  parts.state = make("span", "", "state");
  parts.head.append(parts.name, parts.state);
  parts.log.hidden = true;
  node.append(parts.head, parts.bar, parts.line, parts.errors, parts.acts, parts.log);
  const button = (name, text, what) => {
    parts[name] = make("button", text);
    parts[name].addEventListener("click", async () => {
      parts[name].disabled = true;
      try { await what(); } catch (error) { alert(error.message); }
      parts[name].disabled = false;
      refresh();
    });
    parts.acts.append(parts[name]);
  };
  parts.open = make("a", "Results");
  parts.open.href = `/d/${encodeURIComponent(id)}`;
  parts.live = make("a", "Live");
  parts.live.href = `/d/${encodeURIComponent(id)}/live`;
  parts.acts.append(parts.open, parts.live);
  button("show", "Log", async () => { parts.log.hidden = !parts.log.hidden; });
  button("cancel", "Cancel", () => ask("POST", `/api/jobs/${id}/cancel`));
  button("resume", "Resume", () => ask("POST", `/api/jobs/${id}/resume`));
  button("retry", "Retry failed videos", () => ask("POST", `/api/jobs/${id}/resume?retry_failed=true`));
  button("remove", "Delete", async () => {
    const holders = await ask("GET", `/api/jobs/${id}/holders`);
    const held = `${id} is still needed:\n\n${holders.map(each => `• ${each.about}\n`).join("")}\nThey will lose this data for good. `;
    if (!confirm(`${holders.length ? held : ""}Delete ${id} and its whole dataset?`)) return;
    await ask("DELETE", `/api/jobs/${id}?${new URLSearchParams(holders.map(each => ["despite", each.id]))}`);
  });
  parts.remove.classList.add("bad");
  return parts;
}

function draw(job, progress) {
  if (!shown.has(job.id)) shown.set(job.id, entry(job.id));
  const parts = shown.get(job.id), ended = ["succeeded", "failed", "cancelled"].includes(job.state);
  const mine = list.dataset.admin === "true" || (list.dataset.may === "true" && job.owner === list.dataset.me);
  parts.state.textContent = job.state === "queued" && job.place ? `queued, ${job.place}` : job.state;
  parts.state.className = `state ${job.state}`;
  const facts = [job.owner, `sent ${new Date(job.submitted).toLocaleString([], {dateStyle: "medium", timeStyle: "short"})}`];
  if (job.started && job.finished) facts.push(`took ${clock((new Date(job.finished) - new Date(job.started)) / 1000)}`);
  if (progress) {
    facts.push(`${progress.sources_done}${progress.sources ? ` of ${progress.sources}` : ""} videos`, `${progress.clips} clips`);
    if (progress.stage) facts.push(progress.stage);
    if (progress.video_hours_per_hour) facts.push(`${progress.video_hours_per_hour.toFixed(1)} video-hours per hour`);
    if (progress.left_s !== null && progress.stage === "curating") facts.push(`about ${clock(progress.left_s)} left`);
    const errors = Object.entries(progress.errors).flatMap(([stage, reasons]) => Object.entries(reasons).map(([reason, n]) => `${stage}: ${n} ${reason}`));
    parts.errors.textContent = errors.join(", ");
    parts.bar.max = progress.sources || 1;
    parts.bar.value = progress.sources ? progress.sources_done : 0;
  }
  if (job.message) facts.push(job.message);
  parts.line.textContent = facts.join(" · ");
  parts.bar.hidden = !["starting", "running", "stopping"].includes(job.state);
  parts.live.hidden = ended || job.state === "queued";
  parts.open.hidden = !progress?.sources_done; // without clips its pages say what went wrong
  parts.cancel.hidden = ended || !mine;
  parts.resume.hidden = !ended || job.state === "succeeded" || !mine;
  parts.retry.hidden = !ended || !mine || !progress?.failed;
  parts.remove.hidden = !ended || !mine;
  return parts;
}

async function refresh() {
  try {
    const jobs = await ask("GET", "/api/jobs");
    const nodes = [];
    for (const job of jobs) {
      const known = shown.get(job.id), ended = ["succeeded", "failed", "cancelled"].includes(job.state);
      if (!known?.final || !ended) {
        const progress = await ask("GET", `/api/jobs/${job.id}/progress`).catch(() => null);
        draw(job, progress).final = ended;
      }
      const parts = shown.get(job.id);
      if (!parts.log.hidden) {
        const text = await (await fetch(`/api/jobs/${job.id}/logs`)).text();
        if (text !== parts.log.textContent) { parts.log.textContent = text || "Nothing yet."; parts.log.scrollTop = parts.log.scrollHeight; }
      }
      nodes.push(parts.node);
    }
    for (const id of shown.keys()) if (!jobs.some(job => job.id === id)) shown.delete(id);
    if (nodes.length !== list.children.length || nodes.some((node, k) => node !== list.children[k])) list.replaceChildren(...nodes);
    document.getElementById("none").hidden = jobs.length > 0;
    trouble.hidden = true;
  } catch (error) {
    trouble.textContent = `The service does not answer: ${error.message}`;
    trouble.hidden = false;
  }
}

refresh();
setInterval(refresh, 2000);

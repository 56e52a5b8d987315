// The form for a new training run: a recipe for the shards that its link names, which can be edited, checked and queued.
import {ask, ROOT} from "./ask.js";

const form = document.getElementById("run"), said = document.getElementById("said");
const {size, text, workers, gpus} = form.elements;
let recipe = {run_file: "", size: null};

function showNotes(notes) {
  document.getElementById("notes").replaceChildren(...notes.map(note => Object.assign(document.createElement("li"), {textContent: note})));
}

// The form is locked while the service works, so that an answer never meets a text that has changed since.
async function work(waiting, request) {
  Object.assign(said, {className: "said", textContent: waiting});
  showNotes([]);
  for (const field of form.elements) field.disabled = true;
  try {
    said.textContent = await request();
  } catch (error) {
    Object.assign(said, {className: "said bad", textContent: error.message});
  }
  for (const field of form.elements) field.disabled = false;
}

async function fillIn() {
  const query = new URLSearchParams([...new URLSearchParams(location.search)].filter(([key, value]) => value && ["export", "hold"].includes(key)));
  query.set("size", size.value);
  recipe = {...await ask("GET", `/api/jobs/${form.dataset.dataset}/recipe?${query}`), size: size.value};
  text.value = recipe.run_file;
  showNotes(recipe.notes);
  return "";
}

async function send(isCheck) {
  const run = {run_file: text.value, workers: workers.value, gpus: JSON.parse(gpus.value)};
  if (!isCheck) {
    const {id} = await ask("POST", "/api/runs", run);
    location.assign(`${ROOT}/r/${id}`);
    return `${id} is in the queue.`;
  }
  const checked = await ask("POST", "/api/runs/check", run);
  showNotes(checked.notes);
  return `${checked.name} can be started. CPUs: ${checked.cpus}, GPUs: ${checked.gpus}.`;
}

form.addEventListener("submit", event => {
  event.preventDefault();
  work("Checking the run file and its shards …", () => send(event.submitter.value === "check"));
});

if (size) {
  const fit = () => work("Fitting the recipe to the clips …", fillIn);
  size.addEventListener("change", () => {
    if (text.value === recipe.run_file || confirm("Replace the run file that you have edited?")) fit();
    else size.value = recipe.size ?? size.value;
  });
  fit();
}

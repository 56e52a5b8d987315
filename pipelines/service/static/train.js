// The form for a new training run. Its fields make a run file, whose check fills the table; Start queues that file.
import {ask, askText, ROOT} from "./ask.js";
import {clearPlan, showPlan} from "./plan.js";
import {offerPreparing, prepare, readiness} from "./prepare.js";

const form = document.getElementById("run"), said = document.getElementById("said"), query = new URLSearchParams(location.search);
const {decision, start, folder, weights, steps, text, workers, gpus, "submit-run": submit} = form.elements;
const name = document.getElementById("name"), {dataset, copy} = form.dataset, hold = query.get("hold");
const PAPER_SIZES = ["mini", "tiny", "full"];
const UNSAVED = "The filters that you changed are not saved, so this run does not use them. Go back, and save them first.";
let recipe = {query: null, text: ""}, isPlanning = false, isOutdated = false, trouble = "";

const say = (message, isBad) => Object.assign(said, {className: isBad ? "said bad" : "said", textContent: message});
const show = (field, isShown) => { field.parentElement.hidden = !isShown; };

function order() {
  const changed = [...form.querySelectorAll("[data-key]")].filter(field => field.value);
  // YAML reads 1e-5 as a text.
  const changes = changed.map(field => `${field.dataset.key}=${field.valueAsNumber.toLocaleString("en", {useGrouping: false, maximumFractionDigits: 20})}`);
  return {run_file: text.value, name: name.value.trim() || null, workers: workers.value, gpus: JSON.parse(gpus.value), changes};
}

// Returns null until a model is chosen.
function recipeQuery() {
  const wanted = {...decision.value && {export: decision.value}, ...hold && {hold}};
  if (PAPER_SIZES.includes(start.value)) return String(new URLSearchParams({...wanted, size: start.value}));
  const model = start.value === "other" ? folder.value.trim() : start.value;
  const choices = {start: model, all_weights: weights.value === "all", global_batch: workers.value.split(":").at(-1), ...steps.value && {steps: steps.value}};
  return model ? String(new URLSearchParams({...wanted, ...choices})) : null;
}

// A kept version of the shards is used as it is.
async function clipsAreReady() {
  const wanted = decision.value || query.get("export") || query.get("decision") || "";
  if (hold) {
    decision.replaceChildren(new Option(wanted));
    return true;
  }
  const found = await readiness(wanted);
  decision.replaceChildren(...found.decisions.map(each => new Option(each, each, false, each === found.decision)));
  show(decision, found.decisions.length > 1);
  if (!found.isWriting) return offerPreparing(found);
  await prepare();
  return clipsAreReady();
}

async function fillIn() {
  const wanted = recipeQuery();
  if (wanted === recipe.query) return;
  if (text.value !== recipe.text && !confirm("Replace the run file that you have edited?")) {
    recipe.query = wanted;
    return;
  }
  say("Fitting the run to the clips …");
  recipe = {query: null, text: ""};
  text.value = "";
  if (wanted) recipe = {query: wanted, text: (await ask("GET", `/api/jobs/${dataset}/recipe?${wanted}`)).run_file};
  text.value = recipe.text;
}

async function planOnce() {
  if (start) {
    show(folder, start.value === "other");
    for (const field of [weights, steps]) show(field, !PAPER_SIZES.includes(start.value));
    say("Looking at the clips …");
    if (!await clipsAreReady()) return false;
    await fillIn();
  } else if (copy && !text.value) {
    text.value = await askText(`/jobs/${copy}/run.yaml`);
  }
  if (!text.value.trim() || isOutdated) return false;
  say("Checking the run …");
  const checked = await ask("POST", "/api/runs/check", order());
  if (!isOutdated) showPlan(checked, dataset, decision?.value ?? "");
  return true;
}

// Each check costs the service a process, so changes that come meanwhile wait for it, and then count as one.
async function plan() {
  submit.disabled = isOutdated = true;
  clearPlan();
  if (isPlanning) return;
  isPlanning = true;
  while (isOutdated) {
    isOutdated = false;
    try {
      const isReady = form.reportValidity() && await planOnce();
      submit.disabled = !isReady || isOutdated;
      say(trouble || (query.has("rules") ? UNSAVED : ""), true);
    } catch (error) {
      say(error.message, true);
    }
  }
  isPlanning = false;
}

form.addEventListener("change", ({target}) => {
  if (target.id === "chosen-dataset") location.assign(`${ROOT}/jobs/${target.value}/train`);
  else if (target !== name || submit.disabled) plan();
});
document.getElementById("check").onclick = plan;

document.getElementById("prepare").onclick = async () => {
  say("");
  const {failed, message} = await prepare(decision.value).catch(error => ({failed: true, message: error.message}));
  trouble = failed ? message : "";
  recipe.query = null;
  plan();
};

form.addEventListener("submit", async event => {
  event.preventDefault();
  submit.disabled = true;
  say("Putting it into the queue …");
  try {
    const {id} = await ask("POST", "/api/runs", order());
    location.assign(`${ROOT}/r/${id}`);
  } catch (error) {
    say(error.message, true);
    submit.disabled = false;
  }
});

plan();

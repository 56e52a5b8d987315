// The form for a new training run. Its choices make a run file, whose check fills the table; Start queues that file.
import {ask, ROOT, whenBack} from "./ask.js";
import {choices, choose, draw, readAddress, writeAddress} from "./choices.js";
import {clearPlan, markOutdated, showPlan} from "./plan.js";
import {offerPreparing, prepare, readiness} from "./prepare.js";
import {askRecipe, followedBy, isChanged, showFields} from "./recipe.js";

const form = document.getElementById("run"), said = document.getElementById("said"), query = new URLSearchParams(location.search);
const {recipe, decision, text, workers, gpus, "submit-run": submit} = form.elements;
const name = document.getElementById("name"), {dataset, onlyPhotos} = form.dataset;
const UNSAVED = "The filters that you changed are not saved, so this run does not use them. Go back, and save them first.";
const FIELD_OF_KEY = {output: "name", width: "size", height: "size"};
let answer = {}, planning = null, isOutdated = false, isReady = false, trouble = "";

const say = (message, isBad) => Object.assign(said, {className: isBad ? "said bad" : "said", textContent: message});
const order = () => ({run_file: text.value, name: name.value.trim() || null, workers: workers.value, gpus: JSON.parse(gpus.value)});
const usesFields = () => Boolean(recipe) && !choices.has("text");

function render() {
  draw(followedBy(answer));
  if (decision) showFields(answer.values);
  if (!recipe) return;
  recipe.hidden = recipe.disabled = !usesFields();
  document.getElementById("edited").hidden = usesFields();
}

// A refusal names its field by its label, and marks it. A copy has a field for each stage.
function refuse(error) {
  const causes = Object.entries(error.faults ?? {}).map(([key, cause]) => {
    const id = FIELD_OF_KEY[key] ?? key, named = [...form.elements].filter(each => key && (each.id === id || each.id.endsWith(`.${id}`)));
    const field = named.find(isChanged) ?? named[0];
    if (!field?.labels?.length || field.matches(":disabled")) return key ? error.message : cause;
    field.ariaInvalid = true;
    field.closest("details")?.toggleAttribute("open", true);
    return `${field.labels[0].textContent}: ${cause}`;
  });
  say(causes.join("; ") || error.message, true);
  whenBack(error, plan);
}

// A kept version of the shards is used as it is.
async function clipsAreReady() {
  const wanted = choices.get("decision") || query.get("export") || query.get("decision") || "";
  decision.dataset.default = wanted;
  render();
  if (query.get("hold")) return true;
  say("Looking at the clips …");
  const found = await readiness(wanted);
  decision.replaceChildren(...found.decisions.map(each => new Option(each)));
  decision.dataset.default = found.decision;
  decision.parentElement.hidden = found.decisions.length < 2;
  render();
  if (!found.isWriting) return offerPreparing(found);
  await prepare();
  return clipsAreReady();
}

async function makeRunFile() {
  let made = {};
  try {
    if (decision && !onlyPhotos && !await clipsAreReady()) return;
    say("Fitting the run to the clips …");
    made = await askRecipe();
  } finally {
    if (!isOutdated) answer = made;
    render();
  }
}

async function planOnce() {
  const invalid = form.querySelector("input:invalid");
  if (invalid) throw Object.assign(new Error(invalid.validationMessage), {faults: {[invalid.id]: invalid.title || invalid.validationMessage}});
  if (usesFields()) await makeRunFile();
  else offerPreparing(null);
  if (!text.value.trim() || isOutdated) return false;
  say("Checking the run …");
  const checked = await ask("POST", "/api/runs/check", order());
  if (!isOutdated) showPlan(checked, dataset, usesFields() ? decision?.value : "", usesFields() && answer.reasons || {});
  return true;
}

// Changes that come during a check wait for it, and then count as one. The table and Start stay meanwhile.
function plan() {
  isOutdated = true;
  markOutdated();
  render();
  planning ??= planAll().finally(() => { planning = null; });
}

async function planAll() {
  while (isOutdated) {
    isOutdated = isReady = false;
    for (const field of form.querySelectorAll("[aria-invalid]")) field.ariaInvalid = null;
    try {
      isReady = await planOnce();
      say(trouble || (query.has("rules") ? UNSAVED : ""), true);
    } catch (error) {
      refuse(error);
    }
  }
  submit.disabled = !isReady;
  if (!isReady) clearPlan();
}

form.addEventListener("input", ({target}) => {
  if (target.id === "chosen-dataset") return location.assign(`${ROOT}/jobs/${target.value}/train`);
  choose(target, followedBy(answer));
  render();
});
form.addEventListener("change", ({target}) => {
  if (target.id === "chosen-dataset") return;
  writeAddress();
  if (target !== name || !isReady || name.ariaInvalid) plan();
});
document.getElementById("check").onclick = plan;

document.getElementById("discard").onclick = () => {
  choices.delete("text");
  writeAddress();
  plan();
};

document.getElementById("prepare").onclick = async () => {
  say("");
  const {failed, message} = await prepare(decision.value).catch(error => ({failed: true, message: error.message}));
  trouble = failed ? message : "";
  plan();
};

form.addEventListener("submit", async event => {
  event.preventDefault();
  await planning; // a field that is left by a click on Start has just changed
  if (!isReady || submit.disabled) return;
  submit.disabled = true;
  say("Putting it into the queue …");
  try {
    const {id} = await ask("POST", "/api/runs", order());
    location.assign(`${ROOT}/r/${id}`);
  } catch (error) {
    refuse(error);
    submit.disabled = false;
  }
});

function restore() {
  readAddress();
  for (const id of choices.keys()) document.getElementById(id)?.closest("details")?.toggleAttribute("open", true);
  plan();
}

addEventListener("hashchange", restore);
addEventListener("pageshow", event => event.persisted && restore());
restore();
form.hidden = false; // what was typed before now would not be among the choices

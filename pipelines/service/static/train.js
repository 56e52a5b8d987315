// The form for a new training run. Its fields make a run file, whose check fills the table; Start queues that file.
import {ask, askText, ROOT, whenBack} from "./ask.js";
import {clearPlan, markOutdated, showPlan} from "./plan.js";
import {offerPreparing, prepare, readiness} from "./prepare.js";

const form = document.getElementById("run"), said = document.getElementById("said"), query = new URLSearchParams(location.search);
const {decision, start, folder, text, workers, gpus, "submit-run": submit} = form.elements;
const {task, trigger_word, steps, prompts, photos, size, frames, weights, rank, learning_rate, lora} = form.elements;
const name = document.getElementById("name"), {dataset, copy, onlyPhotos} = form.dataset, hold = query.get("hold");
const PAPER_SIZES = ["mini", "tiny", "full"];
const TASKS = {text_to_video: "Text to video", image_to_video: "Image to video"};
const UNSAVED = "The filters that you changed are not saved, so this run does not use them. Go back, and save them first.";
// These show what the recipe has taken from the model or the LoRA, until the user sets them.
const FILLED_IN = [task, trigger_word, prompts, weights];
const OF_RECIPE = start ? [decision, start, folder, steps, photos, size, frames, rank, learning_rate, lora, ...FILLED_IN].filter(Boolean) : [];
const FIELD_OF_KEY = {output: "name", width: "size", height: "size"}, KEY_IN_COPY = {start: "model.start", lora: "lora.start", rank: "lora.rank"};
let typed = new Set(), fieldsOfRecipe = fieldsNow();
let recipe = {query: null, text: ""}, planning = null, isOutdated = false, isReady = false, takes = {text: true, photos: true}, trouble = "";

function fieldsNow() {
  return {states: OF_RECIPE.map(field => [field, field.type === "checkbox" ? {checked: field.checked} : {value: field.value}]), typed: [...typed]};
}

// A refusal names its field by its label, and marks it.
function refuse(error) {
  const causes = Object.entries(error.faults ?? {}).map(([key, cause]) => {
    const ofStages = key ? [...form.querySelectorAll(`[data-key$="${CSS.escape(KEY_IN_COPY[key] ?? key)}"]`)] : [];
    const field = document.getElementById(FIELD_OF_KEY[key] ?? key) ?? ofStages.find(isFilled) ?? ofStages[0];
    if (!field?.labels?.length) return key ? error.message : cause;
    field.ariaInvalid = true;
    field.closest("details")?.toggleAttribute("open", true);
    return `${field.labels[0].textContent}: ${cause}`;
  });
  say(causes.join("; ") || error.message, true);
  whenBack(error, plan);
}

const say = (message, isBad) => Object.assign(said, {className: isBad ? "said bad" : "said", textContent: message});
const show = (field, isShown) => { field.parentElement.hidden = !isShown; };
const isFilled = field => field.value.trim() !== "";

// YAML reads 1e-5 as a text.
const plain = number => number.toLocaleString("en", {useGrouping: false, maximumFractionDigits: 20});

// What a field of a copy changes in the run file. A choice's value is JSON already.
function changesOf(field) {
  const {key} = field.dataset, stage = key.match(/^stages\.\d+\./)?.[0], number = field.valueAsNumber;
  if (key.endsWith(".size")) return field.value.match(/\d+/g).map((side, place) => `${stage}${place ? "height" : "width"}=${side}`);
  if (field.type !== "number") return [`${key}=${field.options ? field.value : JSON.stringify(field.value.trim())}`];
  const changes = [`${key}=${plain(number)}`], {lengths, scale} = document.getElementById(stage)?.dataset ?? {};
  if (key.endsWith(".frames")) changes.push(`${stage}frame_buckets=[${JSON.parse(lengths).filter(each => each < number)}]`);
  if (key.endsWith(".rank")) changes.push(`${stage}lora.alpha=${plain(number * scale)}`);
  return changes;
}

function order() {
  const changes = [...form.querySelectorAll("[data-key]")].filter(isFilled).flatMap(changesOf);
  return {run_file: text.value, name: name.value.trim() || null, workers: workers.value, gpus: JSON.parse(gpus.value), changes};
}

// Returns null until a model is chosen. An empty field is left to the recipe.
function recipeOrder() {
  const wanted = {job: dataset, ...decision.value && {export: decision.value}, ...hold && {hold}};
  if (PAPER_SIZES.includes(start.value)) return {...wanted, size: start.value};
  const model = start.value === "other" ? folder.value.trim() : start.value;
  if (!model) return null;
  Object.assign(wanted, {start: model, all_weights: weights.value === "all", global_batch: Number(workers.value.split(":").at(-1))});
  if (typed.has(weights)) wanted.fp8 = weights.value === "fp8";
  for (const field of [task, trigger_word].filter(each => typed.has(each))) wanted[field.id] = field.value.trim();
  const ofLora = [rank, lora].filter(field => !field.parentElement.hidden);
  for (const field of [steps, frames, learning_rate, ...ofLora].filter(isFilled)) {
    wanted[field.id] = field.type === "number" ? field.valueAsNumber : field.value.trim();
  }
  if (isFilled(size)) [wanted.width, wanted.height] = size.value.match(/\d+/g).map(Number);
  if (typed.has(prompts)) wanted.prompts = prompts.value.split("\n").map(line => line.trim()).filter(Boolean);
  return {...wanted, photos: Boolean(photos?.checked), clips: !onlyPhotos};
}

function showFields() {
  const isTuned = !PAPER_SIZES.includes(start.value);
  show(folder, start.value === "other");
  for (const field of [task, steps]) show(field, isTuned);
  if (photos) document.getElementById("with-photos").hidden = !isTuned || !takes.photos;
  for (const field of [trigger_word, prompts]) show(field, isTuned && takes.text);
  for (const field of [rank, lora]) show(field, weights.value !== "all" && !(field === rank && lora.value));
  document.getElementById("more").hidden = !isTuned;
}

function showValues(values) {
  task.replaceChildren(...values.tasks.map(each => new Option(TASKS[each], each, false, each === values.task)));
  for (const field of [steps, frames, rank, learning_rate]) field.placeholder = values[field.id] ?? "";
  size.placeholder = `${values.width} × ${values.height}`;
  weights.querySelector("[value=fp8]").disabled = !values.takes_fp8;
  if (weights.value !== "all") weights.value = values.fp8 ? "fp8" : "lora";
  if (!typed.has(trigger_word)) trigger_word.value = values.trigger_word;
  if (!typed.has(prompts)) prompts.value = values.prompts.join("\n");
  fieldsOfRecipe = fieldsNow();
  takes = {text: values.takes_text, photos: values.takes_photos};
  showFields();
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
  const order = recipeOrder(), wanted = JSON.stringify(order);
  if (wanted === recipe.query) return;
  if (text.value !== recipe.text && !confirm("Replace the run file that you have edited?")) {
    for (const [field, state] of fieldsOfRecipe.states) Object.assign(field, state); // they must say what the run file has
    typed = new Set(fieldsOfRecipe.typed);
    showFields();
    Object.assign(recipe, {query: JSON.stringify(recipeOrder()), values: null});
    return;
  }
  say("Fitting the run to the clips …");
  recipe = {query: null, text: ""};
  text.value = "";
  fieldsOfRecipe = fieldsNow();
  if (!order) return;
  const {run_file, values, notes} = await ask("POST", "/api/runs/recipe", order);
  const fitted = notes.filter(note => /^[^:]+: (frames|height): .*, since /.test(note)).map(note => `Fitted to the clips:${note.replace(/^[^:]+:/, "").replace("frame_buckets", "shorter lengths")}`);
  recipe = {query: wanted, text: run_file, values, fitted};
  text.value = run_file;
}

async function planOnce() {
  if (start) {
    say("Looking at the clips …");
    if (!onlyPhotos && !await clipsAreReady()) return false;
    await fillIn();
    if (recipe.values && !isOutdated) showValues(recipe.values);
  } else if (copy && !text.value) {
    text.value = await askText(`/jobs/${copy}/run.yaml`);
  }
  if (!text.value.trim() || isOutdated) return false;
  say("Checking the run …");
  const checked = await ask("POST", "/api/runs/check", order());
  if (!isOutdated) showPlan(checked, dataset, decision?.value ?? "", recipe.values ? recipe.fitted ?? [] : []);
  return true;
}

// Changes that come during a check wait for it, and then count as one. The table and Start stay meanwhile.
function plan() {
  isOutdated = true;
  markOutdated();
  for (const field of form.querySelectorAll("[aria-invalid]")) field.ariaInvalid = null;
  if (start) showFields();
  planning ??= planAll().finally(() => { planning = null; });
}

async function planAll() {
  while (isOutdated) {
    isOutdated = isReady = false;
    try {
      isReady = form.reportValidity() && await planOnce();
      say(trouble || (query.has("rules") ? UNSAVED : ""), true);
    } catch (error) {
      refuse(error);
    }
  }
  submit.disabled = !isReady;
  if (!isReady) clearPlan();
}

// A LoRA brings its model, unless the user has chosen one, and fills in what is empty.
function takeFromLora() {
  const {base} = lora.selectedOptions[0].dataset, model = base && [...start.options].find(option => option.value.endsWith(base));
  if (model && !typed.has(start)) start.value = model.value;
  for (const field of [trigger_word, prompts].filter(each => !isFilled(each))) typed.delete(field);
}

form.addEventListener("input", ({target}) => typed.add(target));
form.addEventListener("change", ({target}) => {
  if (target.id === "chosen-dataset") return location.assign(`${ROOT}/jobs/${target.value}/train`);
  if ([start, folder, lora].includes(target)) typed.delete(task); // another model has other tasks, and a LoRA its own
  if (target === lora) takeFromLora();
  if (target !== name || !isReady || name.ariaInvalid) plan();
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

plan();

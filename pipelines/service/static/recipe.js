// The run file that the fields of the form stand for: a recipe that is fitted to the clips, or another run's with changes.
import {ask, askText} from "./ask.js";
import {choices, defaultOf} from "./choices.js";

const form = document.getElementById("run"), {dataset, copy, onlyPhotos} = form.dataset;
const {recipe, decision, start, folder, task, trigger_word, steps, prompts, photos, size, frames, weights, rank, learning_rate, lora, workers} = form.elements;
const hold = new URLSearchParams(location.search).get("hold");
const PAPER_SIZES = ["mini", "tiny", "full"], SAME_ASPECT = 0.1;
const KEYS = {start: "model.start", lora: "lora.start", rank: "lora.rank"};

const isFilled = field => field.value.trim() !== "";
const sides = text => text.match(/\d+/g).map(Number);
const show = (field, isShown) => { field.parentElement.hidden = !isShown; };

// YAML reads 1e-5 as a text.
const plain = number => number.toLocaleString("en", {useGrouping: false, maximumFractionDigits: 20});

// What a field of a copy changes in the run file.
function changesOf(field) {
  const [, at = "", index, name] = field.id.match(/^(stages\.(\d+)\.)?(.*)/), stage = JSON.parse(recipe.dataset.stages)[index];
  if (name === "size") {
    const [width, height] = sides(field.value), isOtherAspect = Math.abs(width / height * stage.height / stage.width - 1) > SAME_ASPECT;
    return [`${at}width=${width}`, `${at}height=${height}`, ...isOtherAspect ? [`${at}aspect_buckets=false`] : []]; // buckets would undo it
  }
  const number = field.valueAsNumber, changes = [`${at}${KEYS[name] ?? name}=${field.type === "number" ? plain(number) : JSON.stringify(field.value.trim())}`];
  if (name === "frames") changes.push(`${at}frame_buckets=[${(stage.frame_buckets ?? []).filter(each => each < number)}]`);
  if (name === "rank") changes.push(`${at}lora.alpha=${plain(number * stage.lora.alpha / stage.lora.rank)}`);
  return changes;
}

export const isChanged = field => field.value !== defaultOf(field);

async function copied() {
  const saysSomething = field => isFilled(field) || /(trigger_word|lora)$/.test(field.id);
  const changes = [...recipe.elements].filter(isChanged).filter(saysSomething).flatMap(changesOf);
  return {run_file: await askText(`/jobs/${copy}/run.yaml?${new URLSearchParams(changes.map(each => ["change", each]))}`)};
}

// What the user has not set is left to the recipe.
async function fitted() {
  const order = {job: dataset, ...decision.value && {export: decision.value}, ...hold && {hold}};
  if (PAPER_SIZES.includes(start.value)) return ask("POST", "/api/runs/recipe", {...order, size: start.value});
  order.start = start.value === "other" ? folder.value.trim() : start.value;
  if (!order.start) return {};
  Object.assign(order, {all_weights: weights.value === "all", global_batch: sides(workers.value).at(-1), photos: Boolean(photos?.checked), clips: !onlyPhotos});
  if (choices.has("weights")) order.fp8 = choices.get("weights") === "fp8";
  if (choices.has("prompts")) order.prompts = prompts.value.split("\n").map(line => line.trim()).filter(Boolean);
  for (const field of [task, trigger_word].filter(each => choices.has(each.id))) order[field.id] = field.value.trim();
  for (const field of [steps, frames, learning_rate, ...[rank, lora].filter(each => !each.parentElement.hidden)].filter(isFilled)) {
    order[field.id] = field.type === "number" ? field.valueAsNumber : field.value;
  }
  if (isFilled(size)) [order.width, order.height] = sides(size.value);
  return ask("POST", "/api/runs/recipe", order);
}

// Resolves to the `run_file`, once a model is chosen. A recipe also has its `values` and their `reasons`.
export const askRecipe = () => copy ? copied() : fitted();

// By id, what the fields show until the user sets them: what the recipe has chosen, or what a chosen LoRA was trained with.
export function followedBy({run_file, values}) {
  const followed = {text: run_file ?? ""};
  for (const field of form.querySelectorAll("select[id$=lora]")) {
    const option = [...field.options].find(each => each.value === choices.get(field.id));
    const {start: model, ...ofStage} = JSON.parse(option?.dataset.trainedAs ?? "{}");
    if (model) followed.start = model;
    if (copy) for (const [name, value] of Object.entries(ofStage)) followed[field.id.replace(/lora$/, name)] = value;
  }
  if (!values) return followed;
  return {...followed, task: values.task, trigger_word: values.trigger_word, prompts: values.prompts.join("\n"), weights: values.fp8 ? "fp8" : "lora"};
}

// Hides what the chosen model has no use for. Until the recipe has answered, it may have a use for everything.
export function showFields(values) {
  const isTuned = !PAPER_SIZES.includes(start.value), {takes_text = true, takes_photos = true, takes_fp8 = true, tasks} = values ?? {};
  show(folder, start.value === "other");
  for (const field of [task, steps]) show(field, isTuned);
  for (const field of [trigger_word, prompts]) show(field, isTuned && takes_text);
  show(lora, isTuned && weights.value !== "all");
  show(rank, weights.value !== "all" && !lora.value);
  if (photos) document.getElementById("with-photos").hidden = !isTuned || !takes_photos;
  document.getElementById("more").hidden = !isTuned;
  for (const option of task.options) option.disabled = tasks?.includes(option.value) === false;
  weights.querySelector("[value=fp8]").disabled = !takes_fp8;
  if (!takes_fp8 && weights.value === "fp8") weights.value = "lora";
  for (const field of [steps, frames, rank, learning_rate]) field.placeholder = values?.[field.id] ?? "automatic";
  size.placeholder = values?.width ? `${values.width} × ${values.height}` : "automatic";
}

// The table that says what a checked run would do, with a column for each stage.
import {ROOT} from "./ask.js";
import {make} from "./make.js";
import {bytes, count, counted} from "./words.js";

const CUDA_BYTES = 1e9; // assumed for CUDA's context and workspaces, beside the tensors
const FITTED = {frames: "The frames are fitted to the clips", height: "The size is lowered", aspect_buckets: "Each aspect ratio trains at a size of its own"};
const table = document.getElementById("plan"), notes = document.getElementById("notes");

function clips({clips, left_out}) {
  const reasons = Object.entries(left_out).map(([reason, number]) => `${count(number)} left out: ${reason.replace(/^(are|have) /, "")}`);
  return [count(clips), ...reasons].join("; ");
}

function length({steps, global_batch, clips}) {
  return `${counted(steps, "step")} of ${counted(global_batch, "clip")}, so it sees each clip ${counted(Math.round(10 * steps * global_batch / clips) / 10, "time")}`;
}

function memory({memory_bytes, host_bytes}, hasGpus) {
  if (memory_bytes === null) return "checked when it starts";
  if (!hasGpus) return `about ${bytes(host_bytes)} for each worker (estimated)`;
  return `at least ${bytes(memory_bytes + CUDA_BYTES)} on each GPU, and about ${bytes(host_bytes)} on its host (estimated)`;
}

export const markOutdated = () => table.classList.add("outdated");

export function clearPlan() {
  table.hidden = true;
  notes.replaceChildren();
}

// What the form calls a model or a LoRA.
const titleOf = path => [...document.querySelectorAll("#run option")].find(option => option.value === path)?.text ?? path;

function origin({start, lora_start}) {
  const model = start === "random" ? "random weights" : start ? titleOf(start) : "the stage before";
  return lora_start ? `${model}, with the LoRA of ${titleOf(lora_start)}` : model;
}

// `dataset` and `decision` are empty unless the form has chosen the clips. `reasons`: by key, why the recipe has fitted it to them.
export function showPlan({stages, cpus, gpus}, dataset, decision, reasons) {
  const hasPhotos = stages.some(stage => stage.shapes.some(shape => shape.frames === 1));
  const fitted = Object.keys(FITTED).filter(key => reasons[key]).map(key => `${FITTED[key]}, since ${reasons[key]}.`);
  const rows = {
    ...stages.length > 1 && {Stage: stage => stage.name},
    "Starts from": origin,
    "Trains": ({lora_rank, task}) => `${lora_rank ? `a LoRA of rank ${lora_rank}` : "all weights"}, for ${task.replaceAll("_", " ")}`,
    "Trigger word": stage => stage.trigger_word || "none",
    [hasPhotos ? "Clips and photos" : "Clips"]: clips,
    "Held out": stage => stage.held_out ? counted(stage.held_out, "clip") : "no clip, so there is no held-out loss",
    "Shapes": stage => stage.shapes.map(({frames, width, height}) => `${counted(frames, "frame")} of ${width} × ${height}`).join("; "),
    "Length": length,
    "Memory": stage => memory(stage, gpus > 0),
    ...stages.every(stage => stage.disk_bytes) && {Disk: stage => `up to ${bytes(stage.disk_bytes)} (estimated)`},
  };
  table.replaceChildren(...Object.entries(rows).map(([title, words]) => make("tr", {}, make("td", {}, title), ...stages.map(stage => make("td", {}, words(stage))))));
  table.append(make("tr", {}, make("td", {}, "Runs on"), make("td", {colSpan: stages.length}, gpus ? counted(gpus, "GPU") : `${counted(cpus, "CPU")}, without a GPU`)));
  table.hidden = false;
  table.classList.remove("outdated");
  notes.replaceChildren(...[...new Set([...fitted, ...stages.flatMap(stage => stage.warnings)])].map(warning => make("li", {}, warning)));
  if (stages.some(stage => stage.lacks_captions)) {
    const offer = make("a", {href: `${ROOT}/d/${dataset}/browse?${new URLSearchParams({decision, offer: "caption"})}`}, "Caption them");
    notes.append(make("li", {}, "Clips without a caption are trained on too, and teach the model no words. ", decision ? offer : ""));
  }
}

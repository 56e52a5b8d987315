// A run's page: prompt saved steps, and watch their videos beside the starting model's.
import {ask, complain as complainIn, ROOT} from "./ask.js";
import {make} from "./make.js";
import {count} from "./words.js";

const POLL_MS = 2000, LONGEST_SIDE_PX = 1280, JPEG_QUALITY = 0.9, TINY_PX = 128, FIRST_CHOSEN = 2;
const panel = document.getElementById("trying"), list = document.getElementById("samples"), form = document.getElementById("try");
const refused = document.getElementById("try-refused"), preview = document.getElementById("try-preview");
const {run, me, admin} = panel.dataset, shown = new Map();
const ENDED = ["succeeded", "failed", "cancelled"];
const DOING = {queued: "It is in the queue.", starting: "A worker is starting.", stopping: "Stopping …"};
let stages = [], offered = "", hasChosenSteps = false, asked = 0, timer;

const complain = error => complainIn(refused, error);
const chosenStage = () => stages.find(stage => String(stage.number) === form.elements.stage.value);

function drawForm() {
  const {stage, prompt} = form.elements, chosen = stage.value;
  if (stage.length !== stages.length) {
    stage.replaceChildren(...stages.map(each => new Option(each.name, each.number)));
    stage.value = chosen || stages.at(-1)?.number;
  }
  const {takes, takes_both, trigger_word} = chosenStage() ?? {};
  form.hidden = !takes;
  stage.parentElement.hidden = stages.length < 2;
  prompt.parentElement.hidden = prompt.disabled = takes !== "prompt" && !takes_both;
  prompt.required = !takes_both;
  prompt.placeholder = trigger_word ? `${trigger_word} is put before it` : "";
  document.getElementById("try-drop").hidden = takes !== "image";
  if (takes) drawSteps(chosenStage());
}

const chosenSteps = () => [...form.querySelectorAll("fieldset :checked")].map(box => Number(box.value));

// Until the user chooses, the choice follows the run.
function drawSteps({number, steps}) {
  const box = form.elements.steps, key = JSON.stringify([number, steps]);
  if (key === offered) return;
  const chosen = hasChosenSteps ? chosenSteps() : steps.slice(-FIRST_CHOSEN);
  const choice = step => make("label", {}, make("input", {type: "checkbox", value: step, checked: chosen.includes(step)}), count(step));
  box.replaceChildren(box.firstElementChild, ...steps.map(choice));
  offered = key;
}

function player(sample, file, title, ...more) {
  const isThere = sample.files.includes(file), src = `${ROOT}/api/samples/${sample.id}/${file}`;
  let media = make("div", {className: "waiting"}, ENDED.includes(sample.state) ? "no video" : make("progress", {ariaLabel: title}));
  if (isThere && file === "image") media = make("img", {src, alt: ""});
  else if (isThere) media = make("video", {src, muted: true, loop: true, autoplay: true, playsInline: true, controls: true});
  media.onloadedmetadata = () => media.classList.toggle("tiny", media.videoHeight < TINY_PX);
  return make("figure", {}, media, make("figcaption", {}, make("span", {}, title), ...more));
}

const isKept = (sample, step) => stages.some(stage => stage.number === sample.stage_number && stage.steps.includes(step));

function stepPlayer(sample, step, file) {
  const href = `${ROOT}/r/${run}/model?stage=${sample.stage_number}&step=${step}`;
  const download = make("a", {href, download: "", ariaLabel: `Download step ${step}`}, "Download");
  return player(sample, file, `Step ${count(step)}${stages.length > 1 ? ` of ${sample.stage}` : ""}`, isKept(sample, step) ? download : "");
}

function entry(sample) {
  const hasEnded = ENDED.includes(sample.state), path = `/api/jobs/${sample.id}`;
  const act = () => (hasEnded ? ask("DELETE", path) : ask("POST", `${path}/cancel`)).then(refresh, complain);
  const doing = sample.state === "running" ? `Sampling ${sample.progress} …` : DOING[sample.state];
  const status = sample.waits_for ? `It ${sample.waits_for}.` : doing ?? sample.message ?? (sample.state === "cancelled" ? "It was cancelled." : "");
  const head = make("div", {className: "heading"}, make("b", {}, sample.prompt || "From an image"), make("span", {className: "hint"}, `seed ${sample.seed} · ${sample.owner}`));
  if (sample.state === "failed") head.append(make("a", {href: `${ROOT}${path}/logs`}, "Log"));
  if (form && (admin === "true" || sample.owner === me)) head.append(make("button", {onclick: act}, hasEnded ? "Delete" : "Cancel"));
  const figures = sample.steps.length ? sample.steps.map(step => stepPlayer(sample, step, `step-${step}.mp4`)) : [stepPlayer(sample, sample.step, "trained.mp4")];
  figures.unshift(player(sample, "start.mp4", "The starting model"));
  if (sample.files.includes("image")) figures.unshift(player(sample, "image", "The image"));
  return make("article", {}, head, make("div", {className: "pair"}, ...figures), make("p", {className: sample.state === "failed" ? "failed" : "hint", role: "status"}, status));
}

// Only a sample that has changed is drawn again, so that the others keep playing.
function drawSamples(samples) {
  for (const [id, {node}] of shown) {
    if (!samples.some(sample => sample.id === id) && shown.delete(id)) node.remove();
  }
  for (const sample of samples.toReversed()) {
    const key = JSON.stringify([sample, sample.steps.map(step => isKept(sample, step))]), known = shown.get(sample.id);
    if (known?.key === key) continue;
    const node = entry(sample);
    if (known) known.node.replaceWith(node);
    else list.prepend(node);
    shown.set(sample.id, {key, node});
  }
}

async function refresh() {
  const turn = ++asked;
  clearTimeout(timer);
  // The rest of the page says that the service is away.
  const found = !document.hidden && await ask("GET", `/api/samples?run=${run}`).catch(() => null);
  if (turn !== asked) return;
  if (found) {
    stages = found.stages;
    panel.hidden = !found.samples.length && !(form && stages.length);
    if (form) drawForm();
    drawSamples(found.samples);
  }
  timer = setTimeout(refresh, POLL_MS);
}

// The preview is the image that is sent. A phone's photo is made small enough for a request, and turned upright.
async function takeImage(file) {
  refused.hidden = preview.hidden = true;
  const bitmap = await createImageBitmap(file).catch(() => { throw new Error(`${file.name} is not an image that this browser can read`); });
  const scale = Math.min(1, LONGEST_SIDE_PX / Math.max(bitmap.width, bitmap.height));
  const canvas = make("canvas", {width: Math.ceil(bitmap.width * scale), height: Math.ceil(bitmap.height * scale)});
  const context = Object.assign(canvas.getContext("2d"), {fillStyle: "white"});
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.drawImage(bitmap, 0, 0, canvas.width, canvas.height);
  Object.assign(preview, {src: canvas.toDataURL("image/jpeg", JPEG_QUALITY), hidden: false});
}

async function submit(event) {
  event.preventDefault();
  const {number, takes} = chosenStage(), {prompt, seed, generate} = form.elements;
  refused.hidden = generate.disabled = true;
  try {
    if (takes === "image" && preview.hidden) throw new Error("Choose or drop an image first.");
    const steps = chosenSteps();
    if (!steps.length || steps.length > Number(panel.dataset.mostSteps)) throw new Error(`Choose at least one step, and at most ${panel.dataset.mostSteps}.`);
    const inputs = {...takes === "image" && {image: preview.src.split(",")[1]}, ...!prompt.disabled && {prompt: prompt.value}};
    await ask("POST", "/api/samples", {run, stage: number, steps, seed: seed.valueAsNumber, ...inputs});
    await refresh();
  } catch (error) {
    complain(error);
  }
  generate.disabled = false;
}

if (form) {
  form.onsubmit = submit;
  form.elements.steps.onchange = () => { hasChosenSteps = true; };
  form.elements.stage.onchange = () => {
    hasChosenSteps = false;
    drawForm();
  };
  form.elements.image.onchange = ({target}) => target.files[0] && takeImage(target.files[0]).catch(complain);
  panel.ondragover = event => event.preventDefault();
  panel.ondrop = event => {
    const [file] = event.dataTransfer.files;
    if (!file) return;
    event.preventDefault();
    if (chosenStage()?.takes === "image") takeImage(file).catch(complain);
    else complain(new Error("This stage takes a prompt, and no image."));
  };
}
refresh();

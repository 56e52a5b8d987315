// A run's page: prompt a finished stage, and watch the result beside the starting model's.
import {ask, ROOT} from "./ask.js";
import {make} from "./make.js";
import {count} from "./words.js";

const POLL_MS = 2000, LONGEST_SIDE_PX = 1280, JPEG_QUALITY = 0.9, TINY_PX = 128;
const panel = document.getElementById("trying"), list = document.getElementById("samples"), form = document.getElementById("try");
const refused = document.getElementById("try-refused"), preview = document.getElementById("try-preview");
const {run, me, admin} = panel.dataset, shown = new Map();
const ENDED = ["succeeded", "failed", "cancelled"];
const DOING = {queued: "It is in the queue.", starting: "A worker is starting.", running: "Sampling …", stopping: "Stopping …"};
let stages = [], image = null, asked = 0, timer;

const complain = error => Object.assign(refused, {hidden: false, textContent: error.message});
const chosenStage = () => stages.find(stage => String(stage.number) === form.elements.stage.value);

function drawForm() {
  const {stage, prompt} = form.elements, chosen = stage.value;
  if (stage.length !== stages.length) {
    stage.replaceChildren(...stages.map(each => new Option(each.name, each.number)));
    stage.value = chosen || stages.at(-1)?.number;
  }
  const takes = chosenStage()?.takes;
  form.hidden = !takes;
  stage.parentElement.hidden = stages.length < 2;
  prompt.parentElement.hidden = prompt.disabled = takes !== "prompt";
  document.getElementById("try-drop").hidden = takes !== "image";
}

function player(sample, file, title) {
  const isThere = sample.files.includes(file), src = `${ROOT}/api/samples/${sample.id}/${file}`;
  let media = make("div", {className: "waiting"}, ENDED.includes(sample.state) ? "no video" : make("progress", {ariaLabel: title}));
  if (isThere && file === "image") media = make("img", {src, alt: ""});
  else if (isThere) media = make("video", {src, muted: true, loop: true, autoplay: true, playsInline: true, controls: true});
  media.onloadedmetadata = () => media.classList.toggle("tiny", media.videoHeight < TINY_PX);
  return make("figure", {}, media, make("figcaption", {className: "soft"}, title));
}

function entry(sample) {
  const hasEnded = ENDED.includes(sample.state), path = `/api/jobs/${sample.id}`;
  const act = () => (hasEnded ? ask("DELETE", path) : ask("POST", `${path}/cancel`)).then(refresh, complain);
  const status = sample.waits_for ? `It ${sample.waits_for}.` : DOING[sample.state] ?? sample.message ?? (sample.state === "cancelled" ? "It was cancelled." : "");
  const head = make("div", {className: "heading"}, make("b", {}, sample.prompt ?? "From an image"), make("span", {className: "hint"}, `seed ${sample.seed} · ${sample.owner}`));
  if (sample.state === "failed") head.append(make("a", {href: `${ROOT}${path}/logs`}, "Log"));
  if (form && (admin === "true" || sample.owner === me)) head.append(make("button", {onclick: act}, hasEnded ? "Delete" : "Cancel"));
  const figures = [player(sample, "trained.mp4", `${sample.stage}, after step ${count(sample.step)}`), player(sample, "start.mp4", "the starting model")];
  if (sample.prompt === null) figures.unshift(player(sample, "image", "the image"));
  return make("article", {}, head, make("div", {className: "pair"}, ...figures), make("p", {className: sample.state === "failed" ? "failed" : "hint", role: "status"}, status));
}

// Only a sample that has changed is drawn again, so that the others keep playing.
function drawSamples(samples) {
  for (const [id, {node}] of shown) {
    if (!samples.some(sample => sample.id === id) && shown.delete(id)) node.remove();
  }
  for (const sample of samples.toReversed()) {
    const key = JSON.stringify(sample), known = shown.get(sample.id);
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

// A phone's photo is made small enough for a request, and turned upright.
async function takeImage(file) {
  refused.hidden = true;
  const bitmap = await createImageBitmap(file).catch(() => { throw new Error(`${file.name} is not an image that this browser can read`); });
  const scale = Math.min(1, LONGEST_SIDE_PX / Math.max(bitmap.width, bitmap.height));
  const canvas = make("canvas", {width: Math.ceil(bitmap.width * scale), height: Math.ceil(bitmap.height * scale)});
  const context = Object.assign(canvas.getContext("2d"), {fillStyle: "white"});
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.drawImage(bitmap, 0, 0, canvas.width, canvas.height);
  Object.assign(preview, {src: canvas.toDataURL("image/jpeg", JPEG_QUALITY), hidden: false});
  image = preview.src.split(",")[1];
}

async function submit(event) {
  event.preventDefault();
  const {number, takes} = chosenStage(), {prompt, seed, generate} = form.elements;
  refused.hidden = generate.disabled = true;
  try {
    if (takes === "image" && !image) throw new Error("Choose or drop an image first.");
    await ask("POST", "/api/samples", {run, stage: number, seed: seed.valueAsNumber, ...takes === "image" ? {image} : {prompt: prompt.value}});
    await refresh();
  } catch (error) {
    complain(error);
  }
  generate.disabled = false;
}

if (form) {
  form.onsubmit = submit;
  form.elements.stage.onchange = drawForm;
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

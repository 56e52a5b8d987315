// The Browse page's search: by text, by a clip or by an image, and saving what was found.
import { $, element } from "../../common/static/dom.js";
import { isSearch, params, request } from "./links.js";
import { refresh } from "./pages.js";
import { allowed } from "./saving.js";
import { clips, opened, view } from "./state.js";
import { toast } from "./toast.js";
import { go } from "./view.js";
import { clipsWord } from "./words.js";

const MOST_IMAGE_MB = 50, IMAGE_SIDE_PX = 512;

// The browser reads the file, so whatever it can show will do.
async function scaledDown(file) {
  const name = file.name || "the image";
  if (file.size > MOST_IMAGE_MB * 1e6) throw new Error(`${name} is larger than ${MOST_IMAGE_MB} MB`);
  const image = await createImageBitmap(file).catch(() => { throw new Error(`${name} is not an image that can be read`); });
  const scale = Math.min(1, IMAGE_SIDE_PX / Math.sqrt(image.width * image.height));
  const canvas = element("canvas", { width: Math.ceil(image.width * scale), height: Math.ceil(image.height * scale) }), drawn = canvas.getContext("2d");
  drawn.imageSmoothingQuality = "high";
  drawn.drawImage(image, 0, 0, canvas.width, canvas.height);
  return canvas.toDataURL("image/jpeg", 0.9);
}

async function searchByImage(file) {
  try {
    const small = await scaledDown(file);
    const { image } = await request("image", null, { jpeg: small.split(",")[1] });
    sessionStorage.setItem("image", JSON.stringify({ image, small }));
    go({ image, like: null, concept: null, cutoff: null, sort: null });
  } catch (error) {
    toast(error.message, { bad: true });
  }
}

export function showSearch(chip) {
  const query = params(), asked = JSON.parse(sessionStorage.getItem("image"));
  $("search-options").hidden = !isSearch();
  $("cutoff").value = query.get("min") ?? view?.cutoff ?? "";
  if (query.get("like")) $("chips").append(chip(`similar to clip ${query.get("like")}`, { like: null, cutoff: null }));
  if (!query.get("image")) return;
  $("chips").append(chip("similar to an image", { image: null, cutoff: null }));
  if (asked?.image === query.get("image")) $("chips").lastChild.prepend(element("img", { src: asked.small, alt: "" }));
}

function askSave() {
  if (!view || !allowed()) return;
  const form = $("save-dialog").firstElementChild;
  const warn = (text) => {
    $("replaces").textContent = text;
    form.querySelector(".primary").textContent = text ? "Replace" : "Save";
  };
  form.querySelector("h2").textContent = `Save ${clipsWord(view.total)} as a decision`;
  form.oninput = () => warn("");
  form.onsubmit = async (event) => {
    event.preventDefault();
    const asked = { listing: view.listing, name: form.elements.name.value.trim(), replace: Boolean($("replaces").textContent) };
    const answer = await request("save", null, asked).catch((error) => error);
    if (answer.status === 409) return warn(answer.message);
    $("save-dialog").close();
    toast(answer.message, { bad: answer instanceof Error });
    refresh();
  };
  warn("");
  $("save-dialog").showModal();
}

export function startSearch() {
  const take = (event, files) => {
    if (!files?.length) return;
    event.preventDefault();
    searchByImage(files[0]);
  };
  $("by-image").onchange = (event) => {
    take(event, [...event.target.files]);
    event.target.value = ""; // the same file can be chosen again
  };
  document.addEventListener("paste", (event) => {
    const isText = event.clipboardData?.types.includes("text/plain") && event.target.closest?.("input, textarea");
    if (!isText) take(event, event.clipboardData?.files); // some programs copy both
  });
  document.addEventListener("drop", (event) => take(event, event.dataTransfer?.files));
  document.addEventListener("dragover", (event) => { if (event.dataTransfer?.types.includes("Files")) event.preventDefault(); });
  $("cutoff").onchange = (event) => go({ min: event.target.value, cutoff: null });
  $("similar").onclick = () => go({ like: clips[opened].id, q: null, image: null, concept: null, cutoff: null, source: null, sort: null, ids: null });
  $("save-view").onclick = askSave;
}

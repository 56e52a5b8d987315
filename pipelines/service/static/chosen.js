// Which of the chosen files are videos and photos, and which caption each of them gets.
import {make} from "./make.js";
import {bytes, counted} from "./words.js";

const ROWS_SHOWN = 100, CAPTION_BYTES = 600;
const PHOTO = /\.(jpe?g|jfif|png|webp|avif|bmp|tiff?|hei[cf])$/i, TABLE = /\.(jsonl|[ct]sv|parquet|xlsx)$/i;
export const CAPTIONS = /\.(txt|text|prompt|caption|jsonl?|[ct]sv|parquet|xlsx)$/i;
// The first that is there counts, as in a job.
const OF_A_VIDEO = [".txt", ".caption", ".caption.txt", ".prompt.txt", ".prompt", ".text", ".json", ".info.json"];

export const isPhoto = name => PHOTO.test(name);
export const stemOf = name => name.replace(/\.[^./]*$/, "");

// Returns the names of the chosen files that lie beside a video or photo and describe it.
export function sidecarsOf(name, files) {
  const names = isPhoto(name) ? [`${stemOf(name)}.txt`, `${name}.txt`] : OF_A_VIDEO.flatMap(suffix => [name + suffix, stemOf(name) + suffix]);
  return names.filter(each => files.has(each));
}

// Returns the videos with their captions. Those that only photos have go with the photos.
export function withoutPhotos(files) {
  const [ofPhotos, ofVideos] = [new Set(), new Set()];
  for (const name of files.keys()) {
    for (const sidecar of CAPTIONS.test(name) ? [] : sidecarsOf(name, files)) (isPhoto(name) ? ofPhotos : ofVideos).add(sidecar);
  }
  return [...files.keys()].filter(name => !isPhoto(name) && (!ofPhotos.has(name) || ofVideos.has(name)));
}

function captionCell(name, files, table) {
  const [sidecar] = sidecarsOf(name, files);
  if (!sidecar) return make("td", {className: "soft"}, table && !isPhoto(name) ? `its row of ${table}, if it has one` : "no caption");
  const cell = make("td", {title: sidecar}, `from ${sidecar}`), file = files.get(sidecar);
  const show = text => {
    const isOtherEncoding = text.slice(0, -1).includes("\ufffd"); // which the server recognises
    if (!isOtherEncoding) cell.textContent = file.size > CAPTION_BYTES ? `${text.slice(0, -1)} …` : text.trim() || "no caption";
  };
  if (!sidecar.endsWith(".json")) file.slice(0, CAPTION_BYTES).text().then(show, () => {});
  return cell;
}

export function listChosen(table, files) {
  const names = [...files.keys()].sort((a, b) => a.localeCompare(b, undefined, {numeric: true}));
  const media = names.filter(name => !CAPTIONS.test(name)), matched = new Set(media.flatMap(name => sidecarsOf(name, files)));
  const others = names.filter(name => CAPTIONS.test(name) && !matched.has(name)), captionTable = others.find(name => TABLE.test(name));
  const row = (name, cell) => make("tr", {}, make("td", {}, name), make("td", {className: "number soft"}, bytes(files.get(name).size)), cell);
  const note = name => make("td", {className: "soft"}, TABLE.test(name) ? "a table of captions" : "no chosen video or photo has this name");
  const rows = [...others.slice(0, ROWS_SHOWN).map(name => row(name, note(name))), ...media.slice(0, ROWS_SHOWN).map(name => row(name, captionCell(name, files, captionTable)))];
  const more = others.length + media.length - rows.length;
  if (more) rows.push(make("tr", {}, make("td", {colSpan: 3, className: "soft"}, `and ${counted(more, "more file")}`)));
  table.tBodies[0].replaceChildren(...rows);
  table.parentElement.hidden = !rows.length;
}

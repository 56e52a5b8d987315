// The list of chosen files. The server says which caption each of them gets, by the rule of the job.
import {ask} from "./ask.js";
import {make} from "./make.js";
import {bytes, counted} from "./words.js";

const ROWS_SHOWN = 200;
const CLASSES = {problem: "said bad", note: "soft", caption: ""};

// `captions`: the `suffixes` and the `mostBytes` of the files whose content the server needs.
export function askListing(files, job, captions) {
  const sizes = Object.fromEntries([...files].map(([name, file]) => [name, file.size]));
  const isCaptions = name => sizes[name] <= captions.mostBytes && captions.suffixes.some(suffix => name.toLowerCase().endsWith(suffix));
  const attached = [...files.keys()].filter(isCaptions);
  const body = new Blob([`${JSON.stringify({sizes, attached})}\n`, ...attached.map(name => files.get(name))]);
  return ask("POST", `/api/uploads/match?${new URLSearchParams(job ? {job} : {})}`, body);
}

export const problemsOf = listing => Object.entries(listing.rows).filter(([, [kind]]) => kind === "problem");

// Problems come first, so that a long list does not hide them.
export function listChosen(table, files, listing) {
  const isProblem = name => listing.rows[name][0] === "problem";
  const names = Object.keys(listing?.rows ?? {}).sort((a, b) => isProblem(b) - isProblem(a) || a.localeCompare(b, undefined, {numeric: true}));
  const rows = names.slice(0, ROWS_SHOWN).map(name => {
    const [kind, text] = listing.rows[name];
    return make("tr", {}, make("td", {}, name), make("td", {className: "number soft"}, files.has(name) ? bytes(files.get(name).size) : "in the dataset"), make("td", {className: CLASSES[kind]}, text));
  });
  if (names.length > rows.length) rows.push(make("tr", {}, make("td", {colSpan: 3, className: "soft"}, `and ${counted(names.length - rows.length, "more file")}`)));
  table.tBodies[0].replaceChildren(...rows);
  table.parentElement.hidden = !rows.length;
}

// The Browse page's choice of a column, to sort or to filter by: a short menu, and a search for the rest.
import { clamp } from "../../common/static/clamp.js";
import { $, element, options } from "../../common/static/dom.js";
import { isSearch, params } from "./links.js";
import { columns, view } from "./state.js";
import { go } from "./view.js";

const BY_NAME = "source name", AS_STORED = "as stored"; // orders that are no column
const DOUBTFUL = "doubtful captions"; // least similar to their frames first
const OTHER_COLUMN = "other column";
const SORTS_OFFERED = 12;
const COMMON_SORTS = ["duration_s", "motion.coarse", "sharpness", "aesthetic", "short_side", "caption", "text_area", "shake", "exposure", "faces", "loudness", "rate_fps"];
const MANUAL = [
  { name: "caption", title: "caption", group: "Captions and tags", text: true, labels: [], doc: "the caption that is exported" },
  { name: "edited", title: "edited", group: "Captions and tags", text: true, labels: ["true", "false"], doc: "whether the caption or the transcript was edited" },
  { name: "tag", title: "tag", group: "Captions and tags", text: true, labels: [], doc: "one of the clip's tags" },
];

const sortable = () => [MANUAL[0], ...columns];
const isRanked = () => isSearch() || params().has("concept");
const sortAsked = () => params().get("sort") || (isRanked() ? "" : (view?.order ?? BY_NAME));

export function drawSort() {
  const sort = sortAsked(), name = sort.replace(/^-/, ""), titles = new Map(sortable().map((each) => [each.name, each.title]));
  const offered = [
    ...(isRanked() ? [["", "best match"]] : []),
    [BY_NAME, BY_NAME],
    ...([view?.order, name].includes(AS_STORED) ? [[AS_STORED, AS_STORED]] : []),
    ...(titles.has("similarity") ? [[DOUBTFUL, "doubtful captions first"]] : []),
    ...COMMON_SORTS.filter((each) => titles.has(each)).map((each) => [each, titles.get(each)]),
  ].slice(0, SORTS_OFFERED);
  const chosen = sort === "similarity" && titles.has(sort) ? DOUBTFUL : name;
  if (!offered.some(([value]) => value === chosen)) offered.push([chosen, titles.get(chosen) ?? chosen]);
  options($("sort"), [...offered.map(([value, words]) => [value, `Sort: ${words}`]), [OTHER_COLUMN, "Another column …"]], chosen);
  $("direction").textContent = sort.startsWith("-") ? "↓" : "↑";
  $("direction").disabled = !sort || sort === AS_STORED;
}

function sortBy(name) {
  const direction = sortAsked().startsWith("-") && name !== AS_STORED ? "-" : "";
  go({ sort: name === DOUBTFUL ? "similarity" : name && direction + name });
}

// Fills a form's list with the columns that have all words of its search box, in their name, title or description.
function searchColumns(form, among, chosen) {
  const list = form.column;
  form.find.value = "";
  form.find.oninput = () => {
    const words = form.find.value.toLowerCase().split(/\s+/), hasAll = (text) => words.every((word) => text.toLowerCase().includes(word));
    const found = among.filter((each) => hasAll(`${each.name} ${each.title} ${each.doc}`)), groups = new Map();
    for (const { name, title, group } of found) {
      if (!groups.has(group)) groups.set(group, element("optgroup", { label: group }));
      groups.get(group).append(new Option(title === name.replaceAll("_", " ") ? name : `${title} (${name})`, name));
    }
    list.replaceChildren(...groups.values());
    const best = found.find((each) => each.name === form.find.value) ?? found.find((each) => hasAll(`${each.name} ${each.title}`));
    list.value = (best ?? found[0])?.name ?? "";
    list.onchange();
  };
  form.find.onkeydown = (event) => {
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!by) return;
    event.preventDefault();
    list.selectedIndex = clamp(list.selectedIndex + by, 0, list.length - 1);
    list.onchange();
  };
  list.onchange = () => {
    const column = among.find((each) => each.name === list.value);
    form.querySelector(".hint").textContent = column ? column.doc : "No column matches.";
    form.querySelector(".primary").disabled = !column;
    if (column) chosen?.(column);
  };
  form.find.oninput();
  form.parentElement.showModal();
}

function askSort() {
  const form = $("sort-dialog").firstElementChild;
  drawSort(); // the menu shows the present order until another is chosen
  form.onsubmit = () => sortBy(form.column.value);
  form.column.ondblclick = () => form.requestSubmit();
  searchColumns(form, sortable());
}

function askFilter() {
  const form = $("filter-dialog").firstElementChild;
  form.onsubmit = () => go({ where: [...params().getAll("where"), form.column.value + form.sign.value + form.elements.value.value] });
  searchColumns(form, [...MANUAL, ...columns], (column) => {
    const labels = column.name === "tag" ? Object.keys(view?.tags ?? {}) : column.labels;
    const is = [["=", "is"], ["!=", "is not"]], contains = [["~", "contains"], ["!~", "does not contain"]];
    const signs = !column.text ? [[">=", "at least"], ["<=", "at most"], [">", "above"], ["<", "below"], ...is] : labels.length || column.name === "tag" ? is : [...contains, ...is];
    options(form.sign, signs, signs[0][0]);
    $("values").replaceChildren(...labels.map((each) => new Option(each)));
    form.elements.value.value = "";
  });
}

export function startColumns() {
  $("sort").onchange = ({ target: { value } }) => (value === OTHER_COLUMN ? askSort() : sortBy(value));
  $("direction").onclick = () => go({ sort: `-${sortAsked()}`.replace("--", "") });
  $("add-filter").onclick = askFilter;
}

// The Browse page's view: the clips that the link asks for, and the counts and menus around them.
import { $, element, options } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { emit } from "./events.js";
import { hideInspector, openById, openClip } from "./inspector.js";
import { decisionParams, isReview, isSearch, params, setParams } from "./links.js";
import { longRequest } from "./long-request.js";
import { offerLink } from "./offers.js";
import { inOrder } from "./order.js";
import { clearPages, fetchPage, generation, newGeneration, reach, show, update } from "./pages.js";
import { newScope, settled } from "./saving.js";
import { selectAll, selection } from "./selection.js";
import { clips, grid, opened, openedId, view } from "./state.js";
import { editors, typed } from "./texts.js";
import { toast } from "./toast.js";
import { capitalized, clipsWord, count, fileName } from "./words.js";

export async function go(changes) {
  await settled();
  setParams({ ...changes, clip: null }, "pushState");
  load();
}

// With `stay`, the grid is scrolled back to where it was.
export async function load({ stay = false } = {}) {
  const mine = newGeneration(), query = params(), scrolled = $("main").scrollTop, tiles = clips.length;
  newScope();
  // Not again with the answer: by then, somebody may be typing the next search.
  $("search").q.value = query.get("q") ?? "";
  $("without").not.value = query.get("not") ?? "";
  showQuery();
  document.body.classList.add("busy");
  $("inspector").inert = true;
  if (isSearch() || (query.get("concept") && !view?.concept)) $("notes").textContent = "Searching … the first query loads the model.";
  const answer = await longRequest("clips").catch((error) => error);
  if (mine !== generation) return;
  const failed = answer instanceof Error;
  document.body.classList.remove("busy");
  $("inspector").inert = false;
  hideInspector();
  clearPages();
  selection.anchor = 0;
  $("main").scrollTop = 0;
  selectAll(false);
  $("empty").hidden = !failed && answer.total > 0;
  $("empty").classList.toggle("bad", failed);
  $("empty").textContent = failed ? answer.message : answer.all ? "No clip matches this view." : "This dataset has no clips.";
  if (failed) {
    $("count").textContent = $("notes").textContent = "";
    $("timeline").hidden = true;
    emit("failed");
    $("empty").append(...offerLink(answer.data?.offer), " ", element("a", { href: location.pathname }, "Reset the view"));
    return;
  }
  show(answer, 0);
  showQuery();
  await Promise.allSettled([...grid.querySelectorAll("img")].slice(0, 24).map((image) => image.decode()));
  if (mine !== generation) return;
  await fetchPage(0); // captions and scores, which would hold up the images
  if (query.get("clip")) await openById(query.get("clip")).catch((error) => toast(error.message, { bad: true }));
  if (stay) {
    await reach(tiles - 1).catch(() => {}); // `fetchPage` has said why
    $("main").scrollTop = scrolled;
  }
  update();
  emit("updated");
}

// Loads the view again under somebody who may be typing: the text, the caret and the focus stay with their clip.
export function reload() {
  inOrder(async (step) => {
    const id = openedId, editor = editors.find((each) => each.box === document.activeElement);
    const { value, selectionStart, selectionEnd } = editor?.box ?? {};
    step.typing = Boolean(editor);
    await settled();
    await load({ stay: true });
    if (!editor) return;
    if (openedId !== id) throw new Error("the dataset has changed, and this clip is no longer in the view");
    if (typed(editor) === value.trim()) editor.box.value = value;
    editor.box.focus();
    if (editor.box.value === value) editor.box.setSelectionRange(selectionStart, selectionEnd);
  }, { outlastsFailure: true });
}

export function drawSummary() {
  $("export").href = `${SETTINGS.link}/export?${decisionParams()}`;
  $("count").textContent = `${view.total < view.all ? `${count(view.total)} of ` : ""}${clipsWord(view.all)} · ${view.duration}`;
  $("notes").replaceChildren(view.notes.join("; "), ...offerLink(view.offer));
  $("without-clips").hidden = !view.without_clips;
  $("without-clips").textContent = `${count(view.without_clips)} video${view.without_clips === 1 ? "" : "s"} gave no clip`;
  const decisions = view.decisions.map((name) => [name, `Decision: ${name}`]);
  options($("decision"), view.decision ? decisions : [["", params().has("rules") ? "Unsaved rules" : "No decision"], ...decisions], view.decision ?? "");
  const verdict = params().get("verdict") ?? "";
  const verdicts = view.verdicts.filter(([name, , number]) => number || name === verdict);
  if (verdict && !verdicts.some(([name]) => name === verdict)) verdicts.push([verdict, view.verdict_words, view.total]); // from a link
  options($("verdict"), [["", "Kept and dropped"], ...verdicts.map(([name, words, number]) => [name, `${capitalized(words)} (${count(number)})`])], verdict);
}

function showQuery() {
  const query = params(), where = query.getAll("where");
  $("source").source.value = query.get("source") ? (view?.timeline ? fileName(view.timeline.uri) : query.get("source")) : "";
  const chip = (text, changes) => element("button", { onclick: () => go(changes), ariaLabel: `Remove the filter ${text}` }, text);
  $("chips").replaceChildren(...where.map((each) => chip(each, { where: where.filter((other) => other !== each) })));
  if (query.get("source")) $("chips").append(chip(`source: ${$("source").source.value}`, { source: null }));
  if (query.get("ids")) $("chips").append(chip("the clips of a training step", { ids: null }));
  emit("asked", chip);
}

export async function move(index) {
  const isOffScreen = isReview() && (grid.children[index]?.hidden ?? true);
  if (isOffScreen || !(await reach(index))) return;
  grid.children[index].focus();
  if (opened !== null) await openClip(index);
}

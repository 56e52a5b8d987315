// The Browse page's entry point: it connects the toolbar and the grid, starts the other modules and loads the view.
import { $ } from "../../common/static/dom.js";
import { drawSort, startColumns } from "./columns.js";
import { drawConcept, startConcepts } from "./concepts.js";
import { startCropping } from "./crop.js";
import { loadFootage, startCorrecting } from "./editor.js";
import { startEditing } from "./edits.js";
import { on } from "./events.js";
import { drawInspector, followOpened, openClip } from "./inspector.js";
import { startKeys } from "./keys.js";
import { isAudit, isReview, params, request, setParams } from "./links.js";
import { inOrder, steps } from "./order.js";
import { refresh, update } from "./pages.js";
import { drawAnswers, drawReview, showOffer, startReview } from "./review.js";
import { newScope, queue } from "./saving.js";
import { lookAtScoring, startScoring } from "./scoring.js";
import { showSearch, startSearch } from "./search.js";
import { select, selectAll, selectedCount } from "./selection.js";
import { clips, grid, opened, setCurrent, view } from "./state.js";
import { saveTexts } from "./texts.js";
import { play } from "./tiles.js";
import { drawTimeline } from "./timeline.js";
import { editText, startTexts } from "./typing.js";
import { startVideos } from "./videos.js";
import { drawSummary, go, load, reload } from "./view.js";
import { fileName } from "./words.js";

function listen() {
  on("asked", drawSort, showSearch);
  on("shown", drawSummary, () => drawTimeline(view.timeline), drawInspector, drawConcept, drawReview);
  on("tile drawn", drawAnswers);
  on("updated", () => lookAtScoring());
  on("failed", drawConcept);
  on("expired", reload);
  on("refreshing the open clip", (pages) => pages.then(followOpened), loadFootage);
  on("settling", saveTexts);
  on("saved", (answer) => showOffer(answer.offer));
}

function start() {
  const tileOf = (event) => event.target.closest(".tile");
  // Whoever came by "Type captions" types next, and those letters must not be shortcuts.
  const open = (step, index) => (params().has("captioning") ? editText(step, index, $("caption")) : openClip(index));
  const openClicked = (id) => inOrder((step) => open(step, clips.findIndex((clip) => clip.id === id)));
  const submitted = (id, key) => {
    const form = $(id), apply = () => go({ [key]: form[key].value.trim(), ...(key === "q" && { concept: null }) });
    form.onsubmit = (event) => { event.preventDefault(); form[key].blur(); apply(); };
    form.addEventListener("input", () => { if (!form[key].value && params().has(key)) apply(); });
  };
  submitted("search", "q");
  submitted("without", "not");
  submitted("source", "source");
  const suggest = async (event) => {
    const q = event.target.value;
    if (q && [...$("sources").options].some((each) => each.value === q)) return $("source").requestSubmit();
    const found = await request("sources", { q }).catch(() => []);
    if (event.target.value === q) $("sources").replaceChildren(...found.map((uri) => new Option(fileName(uri), uri)));
  };
  for (const name of ["input", "pointerdown"]) $("source").addEventListener(name, suggest);
  $("decision").onchange = (event) => go({ decision: event.target.value, rules: null, verdict: null });
  $("verdict").onchange = (event) => go({ verdict: event.target.value });
  $("select-page").onclick = () => selectAll(true);
  $("clear").onclick = () => selectAll(false);
  $("show-keys").onclick = () => $("keys-dialog").showModal();
  for (const button of document.querySelectorAll("[data-close]")) button.onclick = () => button.closest("dialog").close();
  const resize = () => grid.style.setProperty("--tile", `${$("size").value}px`);
  $("size").value = params().get("size") ?? 200;
  $("size").oninput = resize;
  $("size").onchange = () => { setParams({ size: $("size").value }); update(); };
  resize();

  // Not mouseover: a tile that scrolls under a resting pointer must not take over from the keyboard.
  grid.addEventListener("pointermove", (event) => {
    if (steps.length || !tileOf(event) || !(event.movementX || event.movementY)) return;
    if (isReview() && opened === null) tileOf(event).focus({ preventScroll: true }); // all tiles play, so the focus shows the current one
    setCurrent(Number(tileOf(event).dataset.index));
    play(tileOf(event));
  });
  grid.addEventListener("pointerleave", () => {
    if (steps.length) return;
    play(null);
    const index = opened ?? document.activeElement.dataset.index; // not the tile that the pointer crossed last
    if (index !== undefined) setCurrent(Number(index));
  });
  grid.addEventListener("focusin", (event) => {
    setCurrent(Number(tileOf(event).dataset.index));
    play(tileOf(event));
  });
  grid.addEventListener("focusout", (event) => { if (!grid.contains(event.relatedTarget)) play(null); });
  grid.addEventListener("click", (event) => {
    if (!tileOf(event)) return;
    const index = Number(tileOf(event).dataset.index), modified = event.ctrlKey || event.metaKey;
    if (event.target.closest("a")) {
      if (modified || isReview()) return;
      event.preventDefault();
      go({ source: clips[index].source, q: null, like: null, image: null, concept: null, where: null, verdict: null, sort: null, ids: null });
    } else if (isAudit()) tileOf(event).querySelector("video")?.requestFullscreen();
    else if (modified || event.shiftKey || selectedCount() || event.target.closest(".check")) select(index, event.shiftKey);
    else openClicked(clips[index].id);
  });
  $("timeline").addEventListener("click", (event) => {
    if (!clips.some((clip) => clip.id === event.target.dataset.clip)) return; // the link leads to the clip's own page
    event.preventDefault();
    openClicked(event.target.dataset.clip);
  });
  $("main").addEventListener("scroll", update, { passive: true });
  addEventListener("resize", update);
  addEventListener("popstate", async () => { saveTexts(); newScope(); await queue; load(); });
  addEventListener("focus", refresh); // another tab may have made changes
  startKeys();
  startColumns();
  startSearch();
  startConcepts();
  startEditing();
  startTexts();
  startCorrecting();
  startCropping();
  startScoring();
  startVideos();
  startReview();
  load();
}

listen();
start();

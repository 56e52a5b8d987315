import { playable } from "./playable.js";

globalThis.playable = playable; // for the players of a clip's page, whose attributes Vue evaluates

// A clip plays while the pointer is over it or the keyboard's focus is on it; its video is asked for then, not before.
const card = (event) => (event.target instanceof Element ? event.target.closest("a.clip") : null);
const start = (event) => {
  const video = card(event)?.querySelector("video");
  if (!video) return;
  if (!video.src) video.src = playable(video.dataset.src);
  video.play().catch(() => {});
};
const stop = (event) => {
  const from = card(event);
  if (from && !(event.relatedTarget && from.contains(event.relatedTarget))) from.querySelector("video").pause();
};
for (const name of ["mouseover", "focusin", "touchstart"]) document.addEventListener(name, start, { passive: true });
for (const name of ["mouseout", "focusout"]) document.addEventListener(name, stop);

// The head line's links, and the clips of the page Decide, take along what the page shows: thresholds that nobody has
// saved are not lost by looking at another page.
const carry = (event) => {
  const link = event.target instanceof Element ? event.target.closest("a[data-view], .edge a, .choosing a, .reason a") : null;
  if (!link) return;
  const shown = new URLSearchParams(location.search), wanted = new URLSearchParams(link.search);
  for (const key of ["rules", "decision", "show"]) {
    if (shown.has(key)) wanted.set(key, shown.get(key)); else wanted.delete(key);
  }
  link.search = wanted;
};
for (const name of ["pointerdown", "click"]) document.addEventListener(name, carry, true);

// The reasons of the page Decide grow with their number, but not while a handle is dragged: it would move away.
document.addEventListener("pointerdown", (event) => {
  const reasons = document.querySelector(".reasons");
  if (reasons && event.target.closest?.(".q-slider")) document.body.style.setProperty("--held", `${reasons.offsetHeight}px`);
}, true);
for (const name of ["pointerup", "pointercancel"]) document.addEventListener(name, () => document.body.style.removeProperty("--held"), true);

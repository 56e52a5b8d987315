// The clips of the Browse page's result, fetched page by page as they come into sight.
import { $ } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { emit } from "./events.js";
import { isReview, request } from "./links.js";
import { clearView, clips, current, grid, opened, setView, view } from "./state.js";
import { drawTile, makeTile, replaceTile } from "./tiles.js";
import { toast } from "./toast.js";
import { waiting } from "./unsaved.js";

export const pageOf = (index) => Math.floor(index / SETTINGS.page);

let fresh = new Map(); // by page: the request that brought it up to date
export let generation = 0; // answers to an earlier query are ignored
let expired = null; // the last result that the server no longer had

export function newGeneration() {
  generation += 1;
  return generation;
}

export function clearPages() {
  fresh = new Map();
  clearView();
}

// Resolves to an Error, which it has shown, if the page cannot be had.
export function fetchPage(page) {
  if (!view) return Promise.resolve();
  if (!fresh.has(page)) {
    const mine = generation, offset = page * SETTINGS.page, { listing } = view;
    const asked = request("clips", { key: listing, offset }).then(
      (answer) => {
        if (mine !== generation) return undefined;
        return fresh.get(page) === asked ? show(answer, offset) : fetchPage(page); // a change was saved meanwhile
      },
      (error) => {
        if (mine !== generation) return undefined;
        if (error.status !== 410) {
          fresh.delete(page);
          toast(error.message, { bad: true });
        } else if (expired !== listing) {
          expired = listing;
          emit("expired");
        }
        return error;
      },
    );
    fresh.set(page, asked);
  }
  return fresh.get(page);
}

// Bring the visible tiles up to date, and add a page when the end is near.
export async function update() {
  for (let first = 0; first < clips.length; first += SETTINGS.page) {
    const [top, bottom] = [first, Math.min(first + SETTINGS.page, clips.length) - 1].map((i) => grid.children[i].getBoundingClientRect());
    const isVisible = isReview() ? pageOf(first) >= pageOf(current) : top.top < innerHeight && bottom.bottom > 0;
    if (isVisible) fetchPage(first / SETTINGS.page);
  }
  const before = clips.length;
  const isEndNear = isReview() ? before < current + 2 * SETTINGS.screen : $("more").getBoundingClientRect().top < 1.5 * innerHeight;
  if (view && before < view.total && isEndNear) {
    await fetchPage(pageOf(before));
    if (clips.length > before) update();
  }
}

// Resolves to an Error if the open clip and those around it could not be brought up to date.
export async function refresh() {
  fresh = new Map();
  update();
  if (view && !isReview()) emit("updated");
  if (!clips.length) return undefined;
  const index = opened ?? current, around = [index - 1, index, index + 1].filter((each) => clips[each]);
  const pages = Promise.all(around.map((each) => fetchPage(pageOf(each))));
  if (isReview()) pages.then(update); // the queue may have grown by a page
  const followed = opened === null ? [] : emit("refreshing the open clip", pages);
  return [...(await pages), ...(await Promise.all(followed))].find((each) => each instanceof Error);
}

export function show(answer, offset) {
  setView(answer);
  answer.clips.forEach((clip, i) => {
    if (offset + i === clips.length) grid.append(makeTile(clip, offset + i));
    if (waiting.length > 0 && clips[offset + i] && (clips[offset + i].details || isReview())) return; // the answer is older than what the tile shows
    replaceTile(clip, offset + i);
    clips[offset + i] = clip;
    drawTile(offset + i);
  });
  while (clips.length > view.total) { // after a join
    clips.pop();
    grid.lastChild.remove();
  }
  emit("shown");
}

// Resolves to whether there is a clip at this index, fetching pages up to it. Throws if one cannot be had.
export async function reach(index) {
  while (view && clips.length <= index && index < view.total) {
    const before = clips.length;
    const failed = await fetchPage(pageOf(before));
    if (failed) throw failed;
    if (clips.length === before) break;
  }
  return index >= 0 && index < clips.length;
}

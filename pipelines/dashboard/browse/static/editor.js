// The Browse page's corrections of the open clip: in and out points, split and join.
import { clamp } from "../../common/static/clamp.js";
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";
import { media, request, videoLink } from "./links.js";
import { inOrder, steps } from "./order.js";
import { drawRectangle, forgetDragged } from "./rectangle.js";
import { allowed, queue, refreshed, send, sendAndShow } from "./saving.js";
import { clips, opened, openedClip, openedId, setOpened, view } from "./state.js";
import { saveTexts } from "./texts.js";
import { toast } from "./toast.js";
import { waiting } from "./unsaved.js";
import { clipWords } from "./words.js";

const player = $("player");
const LONG_STEP = 10; // frames
const STRIP_DELAY_MS = 250; // a clip that is only passed through is not decoded for its filmstrip
export let footage = null; // of the open clip: the edges of its stored frames in `times`, `start`, `end`, `box`, neighbours
let footageLoad = null;
export let showsStored = false;
let frame = 0; // the stored frame under the playhead
let stripOf = null; // which stored frames the filmstrip shows

const lastFrame = () => footage.times.length - 2;
const frameAt = (seconds) => clamp(footage.times.findLastIndex((time) => time <= seconds + 1e-4), 0, lastFrame());
const playerStart = () => (showsStored ? 0 : footage.times[footage.start]);

// Resolves to an Error if it cannot be had.
export function loadFootage() {
  const id = openedId;
  const asked = request("footage", { clip: id }).then(
    (answer) => {
      if (id !== openedId || (footage && (waiting.length || asked !== footageLoad))) return; // a newer answer follows
      // Splitting and joining change which stored clips are shown, so the same moment has another number.
      const moment = footage && footage.origin_s + footage.times[frame];
      footage = answer;
      frame = moment === null ? footage.start : frameAt(moment - footage.origin_s + 1e-3);
      showVideo();
      loadStrip();
    },
    (error) => {
      if (id !== openedId || asked !== footageLoad) return error;
      closeFootage(); // what it had may be that of before a split or join
      showVideo();
      $("position").textContent = error.message;
      return error;
    },
  );
  footageLoad = asked;
  return asked;
}

async function needFootage() {
  if (!footage) await footageLoad;
  const failed = !footage && (await loadFootage());
  if (!footage) throw failed || new Error("the clip was closed");
}

// The filmstrip and the waveform are an aid: without them, the bar still works.
async function loadStrip() {
  const id = openedId, wanted = `${id} ${footage.times.length} ${footage.origin_s.toFixed(2)}`;
  if (stripOf === wanted) return;
  stripOf = wanted;
  await new Promise((resolve) => setTimeout(resolve, STRIP_DELAY_MS));
  if (stripOf !== wanted) return;
  const { width, height } = $("filmstrip").getBoundingClientRect();
  const images = clamp(Math.round((width * footage.size[1]) / (height * footage.size[0])), 1, SETTINGS.mostStripImages);
  const strip = await request("strip", { clip: id, images }).catch(() => null);
  if (stripOf === wanted) drawStrip(strip);
}

function drawStrip(strip) {
  const peaks = strip?.peaks ?? [];
  $("filmstrip").replaceChildren(...(strip?.images ?? []).map((src) => element("img", { src, alt: "", draggable: false })));
  $("waveform").setAttribute("viewBox", `0 -1 ${peaks.length || 1} 2`);
  // The square root keeps quiet speech visible beside loud music.
  $("waveform").firstElementChild.setAttribute("d", peaks.map(Math.sqrt).map((peak, i) => `M${i} ${-peak}h1V${peak}h-1Z`).join(""));
  $("track").classList.toggle("no-audio", Boolean(strip) && !peaks.length);
}

export function closeFootage() {
  [footage, showsStored, stripOf] = [null, false, null];
  forgetDragged();
  drawStrip(null);
  player.removeAttribute("src");
  player.load();
  drawMask();
  drawEditor();
}

// The stored clip is encoded again for the editor: then every browser plays it, and counts its frames as exports do.
export function showVideo() {
  const clip = clips[opened];
  if (clip?.id !== openedId) return; // its tile is on its way
  const src = showsStored ? `${SETTINGS.link}/clip/${clip.id}.mp4?${footage.stored}` : videoLink(clip);
  if (player.getAttribute("src") !== src) {
    Object.assign(player, { poster: clip.image && !showsStored ? media(clip, "jpg") : "", src });
    $("stage").classList.add("loading");
    if (showsStored) seek(frame);
    else player.play().catch(() => {});
  }
  drawEditor();
}

function showStored(stored) {
  if (!footage || stored === showsStored) return;
  followPlayer();
  showsStored = stored;
  showVideo();
}

function followPlayer() {
  if (footage && player.readyState && !player.seeking) frame = frameAt(playerStart() + player.currentTime);
}

function seek(number) {
  frame = clamp(number, 0, lastFrame());
  player.pause();
  player.currentTime = (footage.times[frame] + footage.times[frame + 1]) / 2; // its middle, which no rounding misses
  drawPlayhead();
}

// Runs `act` with the stored clip paused on the frame that was showing.
export async function onStored(act) {
  await needFootage();
  if (!player.paused) followPlayer();
  showStored(true);
  seek(frame);
  await act();
}

function togglePlay() {
  if (player.paused) return void player.play().catch(() => {});
  player.pause();
  if (showsStored) { followPlayer(); seek(frame); }
}

function drawPlayhead() {
  const { times, start, end } = footage, outside = showsStored && (frame < start || frame >= end);
  $("playhead").style.left = `${(50 * (times[frame] + times[frame + 1])) / times.at(-1)}%`;
  Object.assign($("track"), { ariaValueNow: frame, ariaValueMax: lastFrame() });
  $("position").textContent = `frame ${frame} · ${times[frame].toFixed(2)} s`;
  $("stage").classList.toggle("outside", outside);
  drawMask();
}

// The part of the loss mask that belongs to the frame under the playhead.
function drawMask() {
  const seconds = footage ? footage.times[frame] - footage.times[footage.start] + 1e-3 : 0;
  const there = footage?.mask.filter((each) => each.start_s <= seconds && seconds < each.end_s) ?? [];
  if (footage) $("mask").setAttribute("viewBox", showsStored ? [0, 0, ...footage.size] : footage.box);
  $("mask").firstElementChild.setAttribute("d", there.map(({ box: [x, y, width, height] }) => `M${x} ${y}h${width}v${height}h${-width}Z`).join(""));
}

export function drawEditor() {
  $("stage").classList.toggle("stored", showsStored);
  $("show-stored").ariaPressed = showsStored;
  $("show-exported").ariaPressed = !showsStored;
  for (const button of $("inspector").querySelectorAll(".tools :is(button, select)")) button.disabled = !footage;
  if (!footage) {
    for (const id of ["position", "range-words", "crop-size"]) $(id).textContent = "";
    return;
  }
  const { times, start, end } = footage, percent = (number) => `${(100 * times[number]) / times.at(-1)}%`;
  for (const id of ["range", "shade"]) Object.assign($(id).style, { left: percent(start), right: `calc(100% - ${percent(end)})` });
  const how = footage.trimmed_for ? ` · without ${footage.trimmed_for}` : "";
  $("range-words").textContent = `in ${start}, out ${end - 1} · ${end - start} of ${times.length - 1} frame${times.length === 2 ? "" : "s"}${how}`;
  $("untrim").disabled = start === 0 && end === times.length - 1;
  $("join-previous").disabled = !footage.previous;
  $("join-next").disabled = !footage.next;
  for (const kind of ["auto", "none", "manual"]) $(`crop-${kind}`).ariaPressed = footage.crop === kind;
  drawPlayhead();
  drawRectangle(footage);
}

// Sends a correction. The footage is loaded again once no other change is waiting.
export function correct(body) {
  if (!allowed() || !footage) return undefined;
  saveTexts();
  const clip = openedClip;
  const change = {
    body: () => ({ clips: [clip.id], ...body, listing: view?.listing }),
    words: () => `${body.action} of ${clipWords(clip)}`,
    clips: [clip.id],
    answered: (answer) => { if (answer.clip && openedId === clip.id) setOpened(opened, answer.clip, openedClip); }, // a join keeps the earlier id
  };
  return body.action === "split" || body.action === "join" ? sendAndShow(change) : void send(change);
}

function trim(start, end) {
  if (!footage || !allowed()) return;
  if ((start ?? footage.start) >= (end ?? footage.end)) return toast("the in point must come before the out point", { bad: true });
  correct({ action: "trim", start_s: footage.times[start], end_s: footage.times[end] });
  Object.assign(footage, { start: start ?? footage.start, end: end ?? footage.end });
  drawEditor();
}

export async function join(side) {
  await needFootage();
  if (waiting.length) { // a trim may have changed which clips touch
    await queue;
    await refreshed;
    await needFootage();
  }
  if (!footage[side]) throw new Error(`no clip touches this one's ${side === "next" ? "end" : "start"} in the source video`);
  await correct({ action: "join", clips: [openedId, footage[side]] });
}

export const EDITOR_KEYS = {
  ",": () => onStored(() => seek(frame - 1)),
  ".": () => onStored(() => seek(frame + 1)),
  "<": () => onStored(() => seek(frame - LONG_STEP)),
  ">": () => onStored(() => seek(frame + LONG_STEP)),
  "[": () => onStored(() => seek(footage.start)),
  "]": () => onStored(() => seek(footage.end - 1)),
  i: () => onStored(() => trim(frame, undefined)),
  o: () => onStored(() => trim(undefined, frame + 1)),
  s: () => onStored(() => correct({ action: "split", start_s: footage.times[frame] })),
  j: () => join("next"),
  c: () => onStored(() => {
    forgetDragged();
    drawEditor();
    toast("drag a rectangle on the video, or move its edges");
  }),
  v: () => needFootage().then(() => showStored(!showsStored)),
  p: togglePlay,
  m: () => { player.muted = !player.muted; },
};

// The key of EDITOR_KEYS that a key on the bar stands for.
export const trackKey = ({ key, shiftKey }) => ({ ArrowLeft: shiftKey ? "<" : ",", ArrowRight: shiftKey ? ">" : ".", Home: "[", End: "]", " ": "p" })[key];

// Calls `moved` until the button is released, then `done`; neither once another clip is open.
export function drag(event, moved, done) {
  const target = event.currentTarget, id = openedId, isSameClip = () => footage && id === openedId;
  target.setPointerCapture(event.pointerId);
  target.onpointermove = (to) => { if (isSameClip()) moved(to); };
  target.onlostpointercapture = () => {
    target.onpointermove = target.onlostpointercapture = null;
    if (isSameClip()) done();
  };
}

function dragOnTrack(event) {
  if (!footage || event.button || steps.length) return;
  const side = SETTINGS.mayChange && event.target.dataset.side, { left, width } = $("track").getBoundingClientRect();
  let hasMoved = false;
  const follow = ({ clientX }) => seek(frameAt(((clientX - left) / width) * footage.times.at(-1)));
  const seekToSide = () => seek(side === "start" ? footage.start : footage.end - 1);
  const moved = (to) => {
    hasMoved = true;
    follow(to);
    if (side === "start") footage.start = Math.min(frame, footage.end - 1);
    if (side === "end") footage.end = Math.max(frame, footage.start) + 1;
    if (side) seekToSide();
    drawEditor();
  };
  showStored(true);
  if (side) seekToSide();
  else follow(event);
  drag(event, moved, () => { if (side && hasMoved) trim(footage.start, footage.end); });
}

export function startCorrecting() {
  const clicks = {
    "show-exported": () => showStored(false),
    "show-stored": () => showStored(true),
    untrim: () => trim(0, footage.times.length - 1),
    "join-previous": () => join("previous"),
    "crop-auto": () => correct({ action: "crop", rectangle: "auto" }),
    "crop-none": () => correct({ action: "crop", rectangle: "none" }),
  };
  for (const [id, act] of Object.entries(clicks)) $(id).onclick = () => inOrder(act);
  for (const button of $("inspector").querySelectorAll("[data-key]")) button.onclick = () => inOrder(EDITOR_KEYS[button.dataset.key]);
  $("track").onpointerdown = dragOnTrack;
  player.onclick = togglePlay;
  player.onloadeddata = player.onerror = () => $("stage").classList.remove("loading");
  player.onvolumechange = () => { $("sound").ariaPressed = !player.muted; };
  player.onpause = player.onemptied = () => { $("play").textContent = "Play"; };
  player.onplaying = () => { $("play").textContent = "Pause"; };
  const follow = () => {
    if (footage && !player.paused) { followPlayer(); drawPlayhead(); }
    player.requestVideoFrameCallback(follow);
  };
  player.requestVideoFrameCallback(follow);
}

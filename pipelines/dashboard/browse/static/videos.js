// The Browse page's choices about whole videos: a box around an overlay, a crop, a drop and a takedown.
import { $ } from "../../common/static/dom.js";
import { correct, drawEditor, footage, onStored } from "./editor.js";
import { target } from "./edits.js";
import { closeClip, openClip } from "./inspector.js";
import { isReview } from "./links.js";
import { inOrder } from "./order.js";
import { boxing, setBoxing } from "./rectangle.js";
import { allowed, send, sendAndShow } from "./saving.js";
import { isSelected, selectedCount } from "./selection.js";
import { clips, opened, openedClip, view } from "./state.js";
import { askTakedown } from "./takedown.js";
import { toast } from "./toast.js";
import { clipsWord, fileName } from "./words.js";

export const asFractions = ([x, y, width, height]) => [x, y, x + width, y + height].map((side, i) => side / footage.size[i % 2]);

// With `resets`, the box takes the place of the clip's manual keep or drop.
export async function startBox(index, { isPresent = true, resets = false } = {}) {
  if (!allowed()) return;
  await openClip(index);
  await onStored(() => {
    setBoxing({ isPresent, resets });
    drawEditor();
    toast("drag a box around the logo or the subtitles");
  });
}

export function askBoxScope(box, closed) {
  const dialog = $("box-dialog"), form = dialog.firstElementChild, clip = openedClip, rectangle = asFractions(box);
  const { isPresent, resets } = boxing;
  form.present.value = isPresent ? "yes" : "no";
  $("box-selected").hidden = !selectedCount();
  $("box-selected").textContent = `The videos of ${clipsWord(selectedCount())} selected`;
  form.onsubmit = ({ submitter: { value: scope } }) => {
    const body = { action: "overlay", rectangle, answer: form.present.value === "yes", whole_videos: scope !== "clip" };
    Object.assign(body, scope === "selected" ? target() : { clips: [clip.id] });
    if (resets) send({ body: () => ({ action: "choose", choices: { [clip.id]: "" } }), words: () => "leave to the rules" });
    inOrder(async () => {
      await sendAndShow({ body: () => ({ ...body, listing: view?.listing }), words: () => `the box in ${fileName(clip.uri)}`, clips: [clip.id], canRetry: true, joinsLast: resets });
      if (isReview()) closeClip();
    });
  };
  dialog.onclose = closed;
  dialog.showModal();
}

export function dropVideo(clip) {
  const body = () => ({ action: "choose", choice: "drop", clips: [clip.id], whole_videos: true });
  if (allowed()) send({ body, words: () => `drop ${fileName(clip.uri)}`, clips: [clip.id], canRetry: true });
}

export function startVideos() {
  const clicks = {
    "draw-box": () => startBox(opened),
    "box-selection": () => startBox(Math.max(0, clips.findIndex(isSelected))),
    "drop-video": () => dropVideo(openedClip),
    "take-down": () => { askTakedown(openedClip); },
    "crop-video": () => correct({ action: "crop", rectangle: footage.crop === "manual" ? asFractions(footage.box) : footage.crop, whole_videos: true }),
  };
  for (const [id, act] of Object.entries(clicks)) $(id).onclick = () => inOrder(act);
}

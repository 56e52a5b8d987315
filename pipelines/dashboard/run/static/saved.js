// The saved steps side by side, each with its video of the same prompt.
import { $ } from "../../common/static/dom.js";
import { addVideos, removeVideos } from "./players.js";
import { complain, request } from "./requests.js";

const menu = $("saved-prompt");
let stage = 0, place = "", asked = 0;
const shownHtml = { menu: "", steps: "" };

export async function showSaved(ofStage) {
  if (ofStage !== stage) [stage, place] = [ofStage, ""];
  const turn = ++asked, found = await request("saved", { stage, place });
  if (turn !== asked) return;
  $("saved").hidden = !found.steps.trim();
  if (found.menu !== shownHtml.menu) menu.innerHTML = found.menu;
  menu.hidden = !menu.length;
  if (found.steps !== shownHtml.steps) {
    removeVideos($("saved-steps"));
    addVideos($("saved-steps"), found.steps);
  }
  Object.assign(shownHtml, found);
}

menu.onchange = () => {
  place = menu.value;
  showSaved(stage).catch(complain);
};

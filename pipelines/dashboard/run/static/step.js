// The clips of one step.
import { $ } from "../../common/static/dom.js";
import { addVideos, removeVideos } from "./players.js";
import { params, request } from "./requests.js";

const INVITATION = $("about-step").textContent;
let asked = 0;

export async function showStep() {
  const turn = ++asked, step = params().get("step");
  $("step-number").value = step ?? "";
  $("about-step").textContent = step ? "Looking up its clips …" : INVITATION;
  $("more").hidden = true;
  const found = step && (await request("step", { stage: params().get("stage"), step }));
  if (turn !== asked) return;
  removeVideos($("tiles"));
  if (!found) return;
  $("about-step").innerHTML = found.about;
  addTiles(found);
}

export async function showMore() {
  const turn = ++asked, query = params();
  const found = await request("step", { stage: query.get("stage"), step: query.get("step"), offset: $("tiles").children.length });
  if (turn === asked) addTiles(found);
}

function addTiles({ tiles, hasMore }) {
  addVideos($("tiles"), tiles);
  $("more").hidden = !hasMore;
}

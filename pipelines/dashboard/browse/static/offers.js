// The jobs that Browse can start, and the link that stands in place of a message's command.
import { element } from "../../common/static/dom.js";
import { decisionParams } from "./links.js";

export const OFFERS = { caption: "Caption the kept clips", score: "Score the corrected clips", short: "Add the short shots", embed: "Compute embeddings", rescore: "Update the scores", complete: "Add the missing scores", unify: "Give all clips the newer version", recaption: "Replace the flawed captions", transcribe: "Transcribe the kept clips" };

export function offerLink(action) {
  const href = `${location.pathname}?${new URLSearchParams([...decisionParams(), ["offer", action]])}`;
  return Object.hasOwn(OFFERS, action) ? [" ", element("a", { className: "changes", href }, OFFERS[action])] : [];
}

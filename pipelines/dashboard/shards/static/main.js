// The Shards page starts a task, follows it, and then lists the exports again.
import { $, element } from "../../common/static/dom.js";
import { SETTINGS } from "../../common/static/settings.js";

const POLL_MS = 700;
let timer, listed = 0;

async function request(path, body) {
  const post = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const answer = await fetch(`${SETTINGS.link}/shards/${path}`, post).catch(() => {
    throw new Error("The dashboard does not answer. Reload this page to see what has been done.");
  });
  const data = await answer.json().catch(() => ({}));
  if (answer.ok) return data;
  if (answer.status === 401) location.reload();  // the session has ended, and the page leads to the login
  throw new Error(typeof data.detail === "string" ? data.detail : `The request failed (${answer.status}).`);
}

const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? element("code", {}, part) : part));

const headerCrop = (name) => document.querySelector(`[data-export="${CSS.escape(name)}"] [name=header_crop]`)?.checked;

function noteOf({ text, remedy, offer }, name) {
  const note = element("p", {}, ...withCode(text), " ");
  const writeAgain = () => request("write", { export: name, codec: remedy, header_crop: headerCrop(name) }).then(follow).catch(complain);
  if (offer) note.append(element("a", { className: "button changes", href: offer.href }, offer.title));
  if (remedy === "h264") note.append(element("button", { className: "changes", onclick: writeAgain }, "Write all as H.264"));
  return note;
}

function say({ message, failed, notes, export: name }) {
  $("outcome").replaceChildren(element("b", {}, message ?? ""), ...(notes ?? []).map((note) => noteOf(note, name)));
  $("outcome").classList.toggle("bad", Boolean(failed));
  $("outcome").hidden = !message;
  if (message) $("outcome").scrollIntoView({ block: "nearest" });
}
const complain = (error) => say({ message: error.message, failed: true });

async function list() {
  const turn = ++listed, { html } = await request("exports");
  if (turn === listed) $("exports").innerHTML = html;
}

async function follow(status) {
  clearTimeout(timer);
  const [words, bar] = $("running").children;
  $("running").hidden = !status.running;
  if (!status.running) {
    await list().finally(() => say(status));  // in this order, or the list would wipe what is typed after the message
    return;
  }
  $("outcome").hidden = true;
  words.textContent = status.words ?? "looking up the clips …";
  if (status.total) Object.assign(bar, { max: status.total, value: status.done });
  else bar.removeAttribute("value");
  timer = setTimeout(() => request("task").then(follow).catch(complain), POLL_MS);
}

async function act(action, target, hold) {
  const name = target.closest("[data-export]").dataset.export;
  const renew = action === "renew", writes = renew || action === "write";
  const choices = writes ? { header_crop: headerCrop(name), renew } : {};
  try {
    const answer = await request(writes ? "write" : action, { export: name, hold, ...choices });
    if (action === "release") { // which is no task, and leaves a running one alone
      await list().finally(() => say(answer));
      return;
    }
    await follow(answer);
    $("running").scrollIntoView({ block: "nearest" });
  } catch (error) {
    complain(error);
  }
}

// The dataset may have changed in another tab since this page was drawn.
async function download({ href, dataset }) {
  await list();
  if (document.querySelector(`[data-version="${dataset.version}"]`)) location.assign(href);
  else throw new Error("Nothing was downloaded, because the dataset has changed. This page now shows it.");
}

$("exports").onclick = (event) => {
  const { target } = event, { action, hold, loss, version } = target.dataset;
  if (version) {
    event.preventDefault();
    download(target).catch(complain);
  }
  if (event.detail > 1 && target.matches("button")) return event.preventDefault();  // the second of a double click, also on Keep
  if (action === "write" || action === "renew" || (action === "release" && confirm(`${loss} Release it?`))) act(action, target, hold);
};
$("exports").onsubmit = (event) => {
  event.preventDefault();
  act("keep", event.target, event.target.elements.hold.value.trim());
};
$("stop").onclick = () => request("stop", {}).catch(complain);

try {
  const status = await request("task");
  await follow(status.running ? status : {}); // how an earlier task ended is no news
  if (status.running) await list();
} catch (error) {
  $("exports").replaceChildren();
  complain(error);
}

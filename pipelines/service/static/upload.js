// Choosing files or a folder, and sending those that a job does not have yet.
import {ask, ROOT} from "./ask.js";
import {askListing, listChosen, problemsOf} from "./chosen.js";
import {bytes, counted} from "./words.js";

const CHECKED_AT_ONCE = 1000, NAMES_SHOWN = 5, UNFIT = 422;
const CANCELLED = "The upload was cancelled. Press Add to send the rest.";
const CRC_TABLE = Int32Array.from({length: 256}, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? 0xedb88320 ^ (crc >>> 1) : crc >>> 1;
  return crc;
});
let sending = 0;

const isHidden = name => name.split("/").some(part => part.startsWith("."));
const stemOf = name => name.replace(/\.[^./]*$/, "");
const sizeOf = files => files.reduce((sum, file) => sum + file.size, 0);
const isSameFile = (one, other) => one.size === other.size && one.lastModified === other.lastModified;

// The browser's own hashes need HTTPS, and the whole file in memory.
async function crc32(file) {
  const reader = file.stream().getReader();
  let crc = -1;
  for (;;) {
    const {value: block} = await reader.read();
    if (!block) return ~crc >>> 0;
    for (let at = 0; at < block.length; at++) crc = CRC_TABLE[(crc ^ block[at]) & 255] ^ (crc >>> 8);
  }
}

async function* filesBelow(entry) {
  if (entry.isFile) {
    yield [entry.fullPath.slice(1), await new Promise((done, fail) => entry.file(done, fail))];
    return;
  }
  const reader = entry.createReader();
  for (;;) { // it gives a hundred at a time
    const entries = await new Promise((done, fail) => reader.readEntries(done, fail));
    if (!entries.length) return;
    for (const each of entries) yield* filesBelow(each);
  }
}

function put(path, name, file, showSent, isCancelled) {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest(); // fetch does not say how much it has sent
    request.open("PUT", `${ROOT}${path}?${new URLSearchParams({name})}`);
    request.responseType = "json";
    request.upload.onprogress = event => isCancelled() ? request.abort() : showSent(event.loaded);
    request.onabort = () => done(null);
    request.onerror = () => fail(new Error("the connection was lost, or the file cannot be read"));
    request.onload = () => request.status < 300 ? done(request.response) : fail(Object.assign(new Error(request.response?.detail ?? `the proxy answers ${request.status}`), {status: request.status}));
    request.send(file);
  });
}

function leftOutWords(leftOut) {
  const byReason = new Map();
  for (const [name, why] of leftOut) byReason.set(why, [...byReason.get(why) ?? [], name]);
  return [...byReason].map(([why, names]) => {
    const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : "";
    return `Left out ${names.slice(0, NAMES_SHOWN).join(", ")}${more}: ${why}.`;
  });
}

// The drop zone of a form. `changed` is called when files are chosen or cleared. A new job's form has no `job`.
export class Picker {
  files = new Map(); // by their names in the job
  #twins = new Map();
  #listing = null; // the promise of the server's answer about these files

  constructor(node, job, changed) {
    Object.assign(this, {node, job, changed, status: node.querySelector("output"), bar: node.querySelector("progress")});
    for (const input of node.querySelectorAll("input")) {
      input.previousElementSibling.onclick = () => input.click();
      input.onchange = () => {
        for (const file of input.files) this.#add(file.webkitRelativePath || file.name, file);
        input.value = "";
        this.#list();
      };
    }
    node.querySelector(".clear").onclick = () => this.clear();
    node.ondragover = () => node.classList.add("over");
    node.ondragleave = () => node.classList.remove("over");
    node.ondrop = event => this.#drop(event).catch(error => { this.status.textContent = `The files cannot be read: ${error.message}`; });
  }

  async #drop(event) {
    this.node.classList.remove("over");
    if (this.node.closest(":disabled")) return;
    const items = [...event.dataTransfer.items].filter(item => item.kind === "file");
    const dropped = items.map(item => item.webkitGetAsEntry() ?? item.getAsFile()); // the items last only until the first await
    this.status.textContent = "Reading the folder …";
    for (const each of dropped) {
      if (each instanceof File) this.#add(each.name, each);
      else for await (const [name, file] of filesBelow(each)) this.#add(name, file);
    }
    this.#list();
  }

  #add(name, file) {
    if (isHidden(name)) return;
    if (isSameFile(this.files.get(name) ?? file, file)) this.files.set(name, file);
    else this.#twins.set(`a second ${name}`, "another chosen file has that name");
  }

  #draw() {
    const files = [...this.files.values()];
    this.status.textContent = files.length ? [`${counted(files.length, "file")}, ${bytes(sizeOf(files))}.`, ...leftOutWords(this.#twins)].join(" ") : "";
    this.node.querySelector(".clear").hidden = !files.length;
    this.changed();
  }

  #list() {
    const table = this.node.querySelector("table"), fault = this.node.querySelector(".fault");
    const asked = this.files.size ? askListing(this.files, this.job, JSON.parse(this.node.dataset.captions)) : null;
    this.#listing = asked;
    const show = (listing, error) => {
      if (asked !== this.#listing) return;
      listChosen(table, this.files, listing);
      fault.textContent = error ? `The captions cannot be matched: ${error.message}` : "";
      if (error) this.#listing = null;
    };
    show(null);
    asked?.then(show, error => show(null, error));
    this.#draw();
  }

  // Returns what the server makes of the chosen files, and asks again if it has not answered.
  listing() {
    if (!this.#listing) this.#list();
    return this.#listing;
  }

  // Throws if a job could do nothing with these files.
  async checkUsable() {
    const listing = await this.listing();
    if (listing.is_curated || Object.keys(listing.photos).length) return;
    const reasons = problemsOf(listing).slice(0, 1).map(([name, [, why]]) => `${name}: ${why}.`);
    throw new Error(["None of the files can be used.", ...reasons].join(" "));
  }

  clear() {
    [this.files, this.#twins] = [new Map(), new Map()];
    this.#list();
  }

  takeFrom(other) {
    [this.files, this.#twins] = [other.files, other.#twins];
    other.clear();
    this.#list();
  }

  // Returns what happened, in words. Throws if a file has not arrived; the next call then sends only those.
  async send(job, isCancelled) {
    sending++;
    try {
      const listing = await this.listing(), {missing, arrived, leftOut} = await this.#check(job, listing, isCancelled);
      const refused = await this.#sendAll(job, missing, listing.photos, isCancelled), sent = missing.length - refused.length;
      leftOut.push(...refused);
      const before = arrived.length ? [`${counted(arrived.length, "video")} had arrived before.`] : [];
      const words = [`Uploaded ${counted(sent, "file")}.`, ...before, ...leftOutWords(leftOut)].join(" ");
      if (!sent && !arrived.length) throw new Error(words);
      return words;
    } finally {
      sending--;
      this.bar.hidden = true;
      this.#draw();
    }
  }

  // Videos go first, so that the job knows which of them it refuses before their captions come.
  async #check(job, listing, isCancelled) {
    const names = listing.uploads, photos = Object.keys(listing.photos);
    const found = {missing: [], arrived: [], leftOut: [...this.#twins]}, photo_bytes = sizeOf(photos.map(name => this.files.get(name)));
    const check = async (some, checksums = {}) => {
      const sizes = Object.fromEntries(some.map(name => [name, this.files.get(name).size]));
      const answer = await ask("POST", `/api/jobs/${job}/uploads/check`, {sizes, checksums, photo_bytes});
      found.missing.push(...answer.missing.filter(name => !answer.unconfirmed.includes(name)));
      found.arrived.push(...answer.arrived);
      found.leftOut.push(...Object.entries(answer.left_out));
      for (const name of answer.unconfirmed) {
        if (isCancelled()) throw new Error(CANCELLED);
        this.status.textContent = `Comparing ${name} with the video that has arrived …`;
        await check([name], {[name]: await crc32(this.files.get(name))});
      }
    };
    for (let first = 0; first < names.length; first += CHECKED_AT_ONCE) await check(names.slice(first, first + CHECKED_AT_ONCE));
    if (!names.length) await check([]);
    found.missing.push(...photos);
    return found;
  }

  async #sendPhoto(job, name, caption, showSent, isCancelled) {
    const path = `/api/jobs/${job}/photos`;
    const stored = await put(path, name, this.files.get(name), showSent, isCancelled);
    if (stored && caption) await put(path, `${stemOf(stored.name)}.txt`, this.files.get(caption), () => {}, isCancelled);
  }

  // Returns the photos and tables that cannot be read, with the reasons. Sending them again would not help.
  async #sendAll(job, names, photos, isCancelled) {
    const total = sizeOf(names.map(name => this.files.get(name))), failed = [], refused = [];
    let before = 0;
    Object.assign(this.bar, {hidden: false, max: total || 1});
    for (const [index, name] of names.entries()) {
      const showSent = sent => {
        this.bar.value = before + sent;
        this.status.textContent = `${bytes(before + sent)} of ${bytes(total)} · file ${index + 1} of ${names.length}: ${name}`;
      };
      showSent(0);
      try {
        if (Object.hasOwn(photos, name)) await this.#sendPhoto(job, name, photos[name], showSent, isCancelled);
        else await put(`/api/jobs/${job}/uploads`, name, this.files.get(name), showSent, isCancelled);
      } catch (error) {
        if (error.status === UNFIT) refused.push([name, error.message.replace(`${name}: `, "")]);
        else failed.push(`${name}: ${error.message}`);
      }
      if (isCancelled()) throw new Error(CANCELLED);
      before += this.files.get(name).size;
    }
    if (failed.length) throw new Error(`${counted(failed.length, "file")} of ${names.length} did not arrive (${failed[0]}). Press Add to send the rest.`);
    return refused;
  }
}

addEventListener("beforeunload", event => sending && event.preventDefault());
// A file that is dropped beside the zone would replace the page.
for (const name of ["dragover", "drop"]) addEventListener(name, event => event.dataTransfer.types.includes("Files") && event.preventDefault());

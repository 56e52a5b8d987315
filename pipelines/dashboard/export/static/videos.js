
const KEPT_VIDEOS = 60;
const videos = new Map();  // object URLs, the least recently shown first
const inView = new Set();
let isFetching = false;
let source = null; // `keyOf(piece)` names a piece's video, and `download(piece)` resolves to it

export function setSource(given) {
  source = given;
}

const watcher = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) {
    if (isIntersecting) inView.add(target);
    else unload(target);
  }
  playVisible();
});

function unload(piece) {
  inView.delete(piece);
  const video = piece.querySelector("video");
  if (!video.src) return;
  video.removeAttribute("src");
  video.load();
}

export function watch(piece) {
  const video = piece.querySelector("video");
  video.onpointerenter = () => { video.controls = true; };
  video.onpointerleave = () => { video.controls = false; };
  watcher.observe(piece);
}

export function unwatch(piece) {
  watcher.unobserve(piece);
  unload(piece);
}

async function playVisible() {
  const waiting = [];
  for (const piece of document.querySelectorAll(".piece:not([data-failed])")) {
    const video = piece.querySelector("video"), key = source.keyOf(piece), url = videos.get(key);
    if (!inView.has(piece) || video.src) continue;
    if (!url) {
      waiting.push(piece);
      continue;
    }
    videos.delete(key);
    videos.set(key, url);
    video.src = url;
    video.play().catch(() => {});
    piece.firstElementChild.dataset.state = "";
  }
  if (isFetching || !waiting.length) return;
  isFetching = true;
  await fetchVideo(waiting[0]);
  isFetching = false;
  playVisible();
}

async function fetchVideo(piece) {
  const key = source.keyOf(piece);
  try {
    videos.set(key, URL.createObjectURL(await source.download(piece)));
  } catch (error) {
    piece.dataset.failed = "";
    piece.firstElementChild.dataset.state = error.message;
  }
  for (const [oldest, url] of [...videos].slice(0, -KEPT_VIDEOS)) {
    URL.revokeObjectURL(url);
    videos.delete(oldest);
  }
}

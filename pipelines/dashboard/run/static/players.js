// A video is fetched and plays while it is on screen.
import { playable } from "../../common/static/playable.js";

const TINY_PX = 96;

const watcher = new IntersectionObserver((entries) => {
  for (const { target: video, isIntersecting } of entries) {
    if (!isIntersecting) {
      video.pause();
      continue;
    }
    if (!video.src) video.src = playable(video.dataset.src) + (video.dataset.start ? `#t=${video.dataset.start}` : "");
    video.play().catch(() => {});
  }
});

export function addVideos(parent, html) {
  parent.insertAdjacentHTML("beforeend", html);
  for (const video of parent.querySelectorAll("video")) {
    video.onloadedmetadata = () => video.classList.toggle("tiny", video.videoHeight < TINY_PX);
    watcher.observe(video);
  }
}

export function removeVideos(parent) {
  for (const video of parent.querySelectorAll("video")) {
    watcher.unobserve(video);
    video.removeAttribute("src");
    video.load();
  }
  parent.replaceChildren();
}

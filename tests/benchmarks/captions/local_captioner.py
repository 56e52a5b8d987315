"""The in-process captioner against plain transformers in float32: CPU time and CLIP similarity, on one thread.

    python -m tests.benchmarks.captions.local_captioner VIDEOS CACHE [STEP ...]

A clip is the two seconds from the middle of each of the first 40 videos. The baseline captions one clip at a time, with
the same prompts and token limit and the processor's defaults, which enlarge a frame to about 13 tiles. `one_tile` is
the same without that. Model loading is left out. Captions are kept in the folder CACHE, so an interrupted run resumes.

Steps: ours, baseline, one_tile, merge, report. `ours=16` or `baseline=temporal=3` covers only the first so many clips.
"""

import functools
import json
import time
from pathlib import Path
from typing import Any

import av
import numpy as np
import torch

from curation.scorers.captions.local import finished, question
from curation.weights.registry import choose, load
from tests.benchmarks.harness import new_parser, timed
from tests.curation.inspected import showing
from tests.curation.scorers.loaded_models import Scorers

MODEL = "HuggingFaceTB/SmolVLM2-500M-Video-Instruct"
CLIPS, BATCH = 40, 8
KINDS, BASELINES = ("spatial", "temporal"), ("baseline", "one_tile")


class Benchmark:
    def __init__(self, videos: Path, cache: Path) -> None:
        self.videos, self.cache = sorted(videos.iterdir())[:CLIPS], cache
        cache.mkdir(exist_ok=True)

    def baseline(self, kind: str = "spatial", count: str = str(CLIPS), name: str = "baseline") -> None:
        for video in self._missing(f"{name}_{kind}", self.videos[: int(count)]):
            self._save(f"{name}_{kind}", video, *plain(self._frames(video), kind, tiles=name == "baseline"))

    one_tile = functools.partialmethod(baseline, name="one_tile")

    def ours(self, count: str = str(CLIPS)) -> None:
        while videos := self._missing("temporal", self.videos[: int(count)])[:BATCH]:
            rows, cpu_s = self._captioned(videos)
            for video, row in zip(videos, rows, strict=True):
                for kind in KINDS:
                    self._save(kind, video, row.get(f"caption_{kind}", ""), cpu_s)

    def merge(self, name: str = "") -> None:
        choice = choose("small", {"caption_merge": {"implementation": name}} if name else None)["caption_merge"]
        merger, column = load(choice), f"merged_{choice.implementation.name}"
        spatial, temporal = map(self._read, KINDS)
        while videos := self._missing(column, self.videos)[:BATCH]:
            with timed() as cost:
                pairs = [(spatial[each.name][0], temporal[each.name][0]) for each in videos]
                answers = (
                    merger.merge(pairs, [*map(self._frames, videos)])
                    if hasattr(merger, "takes")
                    else merger.merge(pairs)
                )
            cpu_s = cost.cpu_s / len(videos)
            for video, answer in zip(videos, answers, strict=True):
                self._save(column, video, answer.text, cpu_s, answer.reason)

    def report(self, profile: str = "small") -> None:
        """`report=paper` judges by ViT-L/14, which had no part in the merge."""
        clip = load(choose(profile)["similarity"])
        images = {video.name: clip.embed_images(self._frames(video)).mean(0) for video in self.videos}
        scores = {}
        for column in sorted(path.stem for path in self.cache.glob("*.jsonl")):
            rows = self._read(column)
            texts = clip.embed_texts([row[0] for row in rows.values()])
            scores[column] = {name: float(images[name] @ text) for name, text in zip(rows, texts, strict=True)}
            mean, cpu_s = np.mean([*scores[column].values()]), self._cpu_s(column)
            print(f"{column}: {len(rows)} clips, similarity {mean:.4f}, {cpu_s:.1f} CPU s")
        scores["better input"] = {name: max(scores[kind][name] for kind in KINDS) for name in scores["temporal"]}
        pairs = [(kind, f"{name}_{kind}") for name in BASELINES for kind in KINDS if f"{name}_{kind}" in scores]
        pairs += [(each, other) for each in scores if each.startswith("merged") for other in (*KINDS, "better input")]
        for one, other in pairs:
            gaps = [scores[one][name] - scores[other][name] for name in scores[one].keys() & scores[other].keys()]
            error = np.std(gaps, ddof=1) / len(gaps) ** 0.5
            print(f"{one} - {other}: {np.mean(gaps):+.4f}, standard error {error:.4f}, {len(gaps)} clips")
        for name in BASELINES:
            if all(f"{name}_{kind}" in scores for kind in KINDS):
                ratio = sum(self._cpu_s(f"{name}_{kind}") for kind in KINDS) / self._cpu_s("temporal")
                print(f"both captions: {name} takes {ratio:.1f} times our CPU time")

    def _cpu_s(self, column: str) -> float:
        return float(np.mean([row[1] for row in self._read(column).values()]))

    def _captioned(self, videos: list[Path]) -> tuple[list[dict[str, Any]], float]:
        """Rows, and CPU seconds a clip for both captions together."""
        clips = [showing({"duration_s": 2.0}, self._frames(video)) for video in videos]
        stage = our_stage()
        with timed() as cost:
            stage.run(clips)
        return [clip.row for clip in clips], cost.cpu_s / len(clips)

    def _frames(self, video: Path) -> list[np.ndarray]:
        path = self.cache / f"{video.name}.npy"
        if not path.exists():
            with av.open(str(video)) as container:
                start_s, frames = max(0, container.duration / av.time_base / 2 - 1), []
                container.seek(int(start_s * av.time_base))
                for frame in container.decode(video=0):
                    if frame.time > start_s + 2:
                        break
                    frames += [frame] * (frame.time >= start_s)
            scale = min(1, 480 / min(frame.width, frame.height))
            size = {"width": round(frame.width * scale), "height": round(frame.height * scale)}
            np.save(path, [frames[k].to_ndarray(format="rgb24", **size) for k in (0, len(frames) // 2, -1)])
        return list(np.load(path))

    def _read(self, column: str) -> dict[str, list[Any]]:
        path = self.cache / f"{column}.jsonl"
        return {name: row for name, *row in map(json.loads, path.read_text().splitlines() if path.exists() else [])}

    def _missing(self, column: str, videos: list[Path]) -> list[Path]:
        done = self._read(column)
        return [video for video in videos if video.name not in done]

    def _save(self, column: str, video: Path, *row: Any) -> None:
        with open(self.cache / f"{column}.jsonl", "a") as out:
            print(json.dumps([video.name, *row]), file=out)


@functools.cache
def our_stage() -> Scorers:
    choices = choose("off", {f"caption_{kind}": {"implementation": "smolvlm2_500m"} for kind in KINDS})
    return Scorers(**{role: load(choice) for role, choice in choices.items()})


@functools.cache
def plain_model() -> tuple[Any, Any]:
    from transformers import AutoModelForImageTextToText, AutoProcessor

    return AutoProcessor.from_pretrained(MODEL), AutoModelForImageTextToText.from_pretrained(MODEL, dtype=torch.float32)


def plain(frames: list[np.ndarray], kind: str, tiles: bool) -> tuple[str, float]:
    """The baseline's caption and its CPU seconds."""
    (processor, model), asked, began = plain_model(), question(f"caption_{kind}"), time.process_time()
    shown = frames[1:2] if kind == "spatial" else frames
    content = [*({"type": "image"} for _ in shown), {"type": "text", "text": asked.prompt}]
    text = processor.apply_chat_template([{"role": "user", "content": content}], add_generation_prompt=True)
    inputs = processor(text=text, images=[shown], do_image_splitting=tiles, return_tensors="pt")
    tokens = model.generate(**inputs, max_new_tokens=asked.tokens, do_sample=False)[0, inputs.input_ids.shape[1] :]
    answer = finished(processor.decode(tokens, skip_special_tokens=True), len(tokens) == asked.tokens)
    return getattr(answer, "text", ""), time.process_time() - began


if __name__ == "__main__":
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    parser.add_argument("cache", type=Path)
    parser.add_argument("steps", nargs="*")
    options = parser.parse_args()
    torch.set_num_threads(1)
    benchmark = Benchmark(options.videos, options.cache)
    baselines = ("baseline", "baseline=temporal=2", "one_tile=spatial=8", "one_tile=temporal=8")
    for step in options.steps or ("ours", *baselines, "merge", "report"):
        method, *arguments = step.split("=")  # merge=smollm2_135m_bf16 tries another merger
        getattr(benchmark, method)(*arguments)

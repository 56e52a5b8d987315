"""The clips of the benchmark `concepts`, and a model whose embeddings are kept, so that a run can be resumed."""

import csv
import re
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path

import numpy as np
from PIL import Image

from curation.weights.registry import choose, load, name_of
from tests.benchmarks.harness import find_listed, read_list
from tests.benchmarks.similarity.search import frames

Frames = Callable[[], list[np.ndarray]]
Labels = dict[str, list[bool | None]]
"""By concept, whether each clip shows it; None in doubt."""
_CHARACTER = "@"
_SAVED_EVERY = 8


class CachedModel:
    def __init__(self, implementation: str, cache: Path) -> None:
        self._choice = choose("off", {"similarity": {"implementation": implementation}})["similarity"]
        self.name = name_of(self._choice)
        self._file = cache / f"{self.name}.npz"
        self._known = dict(np.load(self._file)) if self._file.exists() else {}

    def embed_texts(self, texts: Sequence[str]) -> np.ndarray:
        return self._cached([f"text {text}" for text in texts], lambda k: self._model.embed_texts([texts[k]])[0])

    def embed_clips(self, clips: Mapping[str, Frames]) -> np.ndarray:
        """(clips, frames, dimension), rounded to half precision as in a dataset."""
        readers = list(clips.values())
        halves = self._cached(list(clips), lambda k: self._model.embed_images(readers[k]()).astype(np.float16))
        return halves.astype(np.float32)

    def _cached(self, keys: Sequence[str], embed: Callable[[int], np.ndarray]) -> np.ndarray:
        missing = [k for k, key in enumerate(keys) if key not in self._known]
        for done, k in enumerate(missing, 1):
            self._known[keys[k]] = embed(k)
            if done % _SAVED_EVERY == 0 or done == len(missing):
                self._file.parent.mkdir(parents=True, exist_ok=True)
                np.savez(self._file.with_suffix(".new"), **self._known)
                self._file.with_suffix(".new.npz").replace(self._file)
        return np.stack([self._known[key] for key in keys])

    @cached_property
    def _model(self):
        return load(self._choice)


def labelled_clips(folder: Path, part: str) -> tuple[dict[str, Frames], Labels, Labels]:
    """The clips of a part, and the labels of its concepts and of its characters."""
    listed = [video for video in read_list("concept_videos") if video["part"] == part]
    clips, labels = {}, []
    for path, video in sorted(find_listed(listed, folder).items(), key=lambda found: found[1]["sha256"]):
        for clip in video["clips"]:
            clips[f"{video['sha256']} {clip['at_s']}"] = partial(frames, path, clip["at_s"])
            labels.append(dict.fromkeys(clip["doubt"]) | dict.fromkeys(clip["yes"], True))
    concepts, characters = {}, {}
    for name in sorted(set().union(*labels)):
        kind = characters if name.startswith(_CHARACTER) else concepts
        kind[name] = [each.get(name, False) for each in labels]
    return clips, concepts, characters


def msr_vtt(folder: Path, most: int | None) -> tuple[dict[str, Frames], list[str]]:
    """The first test videos that `all_concat/` has frames of, and their captions."""
    with (folder / "MSRVTT_JSFUSION_test.csv").open() as file:
        captions = {row["video_id"]: row["sentence"] for row in csv.DictReader(file)}
    pairs: dict[str, list[Path]] = {}
    for path in sorted(folder.glob("all_concat/*/*.jpg"), key=_numbers):
        if (video := f"video{_numbers(path)[0]}") in captions:
            pairs.setdefault(video, []).append(path)
    videos = list(pairs)[:most]
    return {video: partial(_middle_frame, pairs[video]) for video in videos}, [captions[video] for video in videos]


def _numbers(path: Path) -> list[int]:
    """The video, its shot, and the frames."""
    return [int(number) for number in re.findall(r"\d+", f"{path.parent.name} {path.stem}")]


def _middle_frame(pairs: Sequence[Path]) -> list[np.ndarray]:
    """Each file holds two frames, side by side."""
    _, right = np.hsplit(np.asarray(Image.open(pairs[len(pairs) // 2]).convert("RGB")), 2)
    return [np.ascontiguousarray(right)]

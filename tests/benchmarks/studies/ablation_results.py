"""The table, the verdict and the strip of samples of `ablation_footage`, by the rule in its docstring."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from itertools import combinations
from pathlib import Path
from typing import Any

import cv2
import numpy as np
from scipy.stats import wasserstein_distance

from model.evaluation.trial import Flaws, flawed_fractions, motion_distance
from model.evaluation.videos import find_videos, first_frames
from pipelines.ablation.study import judge
from tests.benchmarks.studies.ablation_sets import HELD_OUT, SETS
from tests.benchmarks.studies.ablation_videos import CONTINUED, FREE, Measures

PRIMARY = ("cuts", "static", "bars", "motion_distance", "jump_distance")
SECONDARY = ("jump", "dark_borders", "loss")
_FRACTIONS = ("cuts", "static", "bars", "dark_borders")
_OF_ALL_VIDEOS, _OF_FREE_VIDEOS = ("cuts", "static"), ("bars", "dark_borders")
_STILL_JUMP = 2.0  # grey levels; added before the logarithm, so that still videos are close together
_DIGITS = {"motion_distance": 2, "jump_distance": 2, "jump": 1, "loss": 4}

_STRIP_VIDEOS = 6  # of each kind: the first ones of the first seed
_STRIP_FRAMES = [0, 2, 4, 7]
_STRIP_SCALE = 2
_GAP_PX, _TITLE_PX = 4, 18


def metrics(videos: Sequence[Measures], held_out: Sequence[Measures]) -> dict[str, float]:
    """Of some videos; all but the loss."""
    own, reference = ([Flaws(v["motion"], v["cuts"], v["bars"]) for v in each] for each in (videos, held_out))
    means = {name: float(np.mean([video[name] for video in videos])) for name in ("jump", "dark_borders")}
    jumps = [np.log2([video["jump"] + _STILL_JUMP for video in each]) for each in (videos, held_out)]
    distances = {"motion_distance": motion_distance(own, reference), "jump_distance": wasserstein_distance(*jumps)}
    return flawed_fractions(own) | means | distances


def compare(runs: Mapping[str, Sequence[dict[str, Any]]], held_out: Sequence[Sequence[Measures]]) -> dict[str, Any]:
    """For each metric: its values by set and seed, and what `judge` says of them. `held_out`: each seed's windows."""
    scores = [[_of_run(run, truth) for run, truth in zip(runs[name], held_out, strict=True)] for name in SETS]
    found = {}
    for metric in (*PRIMARY, *SECONDARY):
        values = [[seed[metric] for seed in seeds] for seeds in scores]
        step = 1 / len(held_out[0]) if metric in _FRACTIONS else 0.0
        alone = judge(values, higher_is_better=False, nested=False, step=step)
        found[metric] = {"seeds": dict(zip(SETS, values, strict=True)), "alone": asdict(alone)}
        if metric in PRIMARY:
            joint = judge(values, higher_is_better=False, nested=False, step=step, metrics=len(PRIMARY))
            found[metric]["joint"] = asdict(joint)
    return found


def verdicts(compared: dict[str, Any]) -> list[str]:
    """A sentence for each pair of sets."""
    sentences = []
    for before, after in combinations(range(len(SETS)), 2):
        sides = {metric: _side(compared[metric]["joint"], before, after) for metric in PRIMARY}
        better, worse = (", ".join(metric for metric in PRIMARY if sides[metric] == side) for side in (1, -1))
        parts = [f"{word} by {names}" for word, names in (("better", better), ("worse", worse)) if names]
        sentences.append(f"{SETS[after]} against {SETS[before]}: {', but '.join(parts) or 'no difference is shown'}.")
    return sentences


def markdown(results: dict[str, Any]) -> str:
    """Of what results.json holds."""
    pairs = list(combinations(range(len(SETS)), 2))
    models = [["models", *SETS, *(f"{SETS[after]} - {SETS[before]}" for before, after in pairs)]]
    for metric, found in results["models"].items():
        means = [_number(metric, mean) for mean in found["alone"]["means"]]
        models.append([_title(metric), *means, *(_difference(metric, found, *pair) for pair in pairs)])
    names = (*SETS, HELD_OUT)
    data = [["real windows", *names]]
    data += [[count, *(str(results["sets"][name][count]) for name in names)] for count in ("clips", "repositories")]
    for metric in (*PRIMARY, *SECONDARY):
        if metric != "loss":
            data.append([_title(metric), *(_number(metric, results["sets"][name][metric]) for name in names)])
    stops = " and ".join(f"{name} at step {step}" for name, step in results["resume"]["interrupted_at"].items())
    same = "the same" if results["resume"]["same"] else "DIFFERENT"
    parts = [
        ", ".join(f"{name}: {value}" for name, value in results["settings"].items()),
        _table(models),
        "Lower is better. Differences have 95 % intervals. *: beyond the noise for that metric alone. "
        "**: also for all primary metrics together.",
        _table(data),
        "\n".join(f"- {sentence}" for sentence in results["verdicts"]),
        f"After {stops}, the resumed run has {same} losses and weights as the uninterrupted one.",
    ]
    return "\n\n".join(parts) + "\n"


def write_strip(held_out: Path, runs: Mapping[str, Path], path: Path) -> None:
    """A column for each set and a row for each video. In a row, all models had the same noise."""
    blocks = []
    for kind, title in ((CONTINUED, "from the first frame"), (FREE, "from noise")):
        columns = [_column(f"{name}, {title}", run / kind) for name, run in runs.items()]
        truth = _column(f"{HELD_OUT}, through the autoencoder", held_out)
        blocks.append(np.hstack([truth if kind == CONTINUED else np.full_like(truth, 255), *columns]))
    cv2.imwrite(str(path), np.vstack(blocks)[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, 85])


def _of_run(run: dict[str, Any], held_out: Sequence[Measures]) -> dict[str, float]:
    found = metrics(run[CONTINUED], held_out) | {"loss": run["loss"]}
    for names, videos in ((_OF_ALL_VIDEOS, run[CONTINUED] + run[FREE]), (_OF_FREE_VIDEOS, run[FREE])):
        measured = metrics(videos, held_out)
        found |= {name: measured[name] for name in names}
    return found


def _side(verdict: dict[str, Any], before: int, after: int) -> int:
    """1 if the set `after` is better beyond the noise, -1 if it is worse, else 0."""
    gain = verdict["means"][before] - verdict["means"][after]
    return int(np.sign(gain)) if abs(gain) > verdict["margin"] else 0


def _difference(metric: str, found: dict[str, Any], before: int, after: int) -> str:
    means, margin = found["alone"]["means"], found["alone"]["margin"]
    change = means[after] - means[before]
    middle, low, high = (_number(metric, change + side * margin, "+") for side in (0, -1, 1))
    stars = sum(abs(_side(found[test], before, after)) for test in ("alone", "joint") if test in found)
    return f"{middle} [{low}, {high}] {'*' * stars}".rstrip()


def _number(metric: str, value: float, sign: str = "") -> str:
    return f"{100 * value:{sign}z.1f}" if metric in _FRACTIONS else f"{value:{sign}z.{_DIGITS[metric]}f}"


def _title(metric: str) -> str:
    return f"`{metric}`, %" if metric in _FRACTIONS else f"`{metric}`"


def _table(rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join([lines[0], "|---|" + "---:|" * (len(rows[0]) - 1), *lines[1:]])


def _column(title: str, folder: Path) -> np.ndarray:
    rows = []
    for video in find_videos([str(path) for path in sorted(folder.glob("*.mp4"))[:_STRIP_VIDEOS]]):
        row = np.hstack(first_frames(video, None).pixels[_STRIP_FRAMES])
        row = cv2.resize(row, None, fx=_STRIP_SCALE, fy=_STRIP_SCALE, interpolation=cv2.INTER_NEAREST)
        rows.append(np.pad(row, ((0, _GAP_PX), (_GAP_PX, _GAP_PX), (0, 0)), constant_values=255))
    header = np.full((_TITLE_PX, *rows[0].shape[1:]), 255, np.uint8)
    cv2.putText(header, title, (_GAP_PX, _TITLE_PX - 5), cv2.FONT_HERSHEY_SIMPLEX, 0.45, (0, 0, 0), 1, cv2.LINE_AA)
    return np.vstack([header, *rows])

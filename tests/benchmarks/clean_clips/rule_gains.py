"""What each rule of the overlay search gains: the mistakes of the preset `clean` with it and without it.

    python -m tests.benchmarks.clean_clips.rule_gains FOLDER WORK [--every 6] [--longest 25]

FOLDER holds tuning videos of clean_videos.json, clean_footage.json and single_shots.json. The edited shots are those of
edit_sweep.py. A mistake is a delivered clip with a fault, a usable clip that is lost, or a wrong result of an edit.
A rule helps in a video that has more mistakes without it, and harms in one that has fewer.

One rule is off at a time, and nothing is fitted again. The product has no switches: its functions are replaced here.

Most of the rules are for kinds that are rare in short videos. The inset in a corner, wide faint lines and marks that
shots share gain nothing on the tuning videos. They stay because the network alone lets the composed cases of their
tests through, also after training on round insets and faint watermarks.

Other rules were tried, and harmed as often as they helped: tracking whether a region moves with the scene, judging a
logo once for a whole video, extending text to its banner, a cue for text that changes, searching a crop again, and
cropping regions below a probability of 0.6.
"""

import contextlib
import copy
import functools
import hashlib
import pickle
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from curation.clips.delivery import MAX_LOSS, plan_delivery
from curation.scorers.overlays import _fades, _finders, _regions, overlays, overview
from curation.scorers.overlays._changing_text import ChangingText
from curation.scorers.overlays._face_network import FaceNetwork
from curation.scorers.overlays._network import Network
from curation.scorers.overlays.scorer import Overlays
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import PPOCRTextArea
from curation.video.probe import probe
from tests.benchmarks.clean_clips import clean, edit_sweep, edits
from tests.benchmarks.clean_clips.clean_in_process import Clean
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels, labelled_s
from tests.benchmarks.harness import print_table

Rows = list[dict[str, Any]]


class Switch(NamedTuple):
    """A function of the product, and what stands in for it. That gets the function first, and then its arguments."""

    owner: Any
    name: str
    without: Callable[..., Any]


def _returning(value: Any) -> Callable[..., Any]:
    return lambda *_, **__: copy.copy(value)


def _without_cue(cue: str) -> Switch:
    return Switch(_regions, "_probability", lambda real, cues: real(cues | {cue: 0}))


RULES = {
    "agencies' templates": [Switch(_finders, "agency_mark", _returning(None))],
    "inset in a corner": [Switch(_finders, "corner_inset", _returning(None))],
    "straight outline of an inset": [Switch(overlays, "has_straight_outline", _returning(True))],
    "floating button": [Switch(owner, "floating_button", _returning(None)) for owner in (_finders, overview)],
    "home bar": [Switch(_finders, "home_bar", _returning(None))],
    "sudden changes": [Switch(ChangingText, "at_sudden_changes", _returning([]))],
    "fixed camera": [Switch(_regions, "is_fixed_camera", _returning(False))],
    "wide faint lines": [Switch(_regions, "_wide_lines", _returning([]))],
    "marks that shots share": [Switch(_regions, "_shared_marks", _returning([]))],
    "further frames": [Switch(overlays, "searched_frames", lambda real, frames, times, _: real(frames, times, None))],
    "black frames and fades": [Switch(_fades, "dark_ranges", _returning([]))],
}
RULES |= {f"cue `{cue}`": [_without_cue(cue)] for cue in _regions.WEIGHTS if cue not in ("bias", "peak")}

_EXPENSIVE = (
    *((Network, "predict"), (FaceNetwork, "find"), (PPOCRTextArea, "boxes"), (FastTextArea, "boxes")),
    *((_finders, name) for name in ("agency_mark", "corner_inset", "floating_button")),
)


class Ablation:
    """Curates a video again for each rule that can change its result. Expensive answers are remembered."""

    def __init__(self, patches: contextlib.ExitStack) -> None:
        self._off: str | None = None
        self._acted: set[str] = set()
        self._answers: dict[Any, Any] = {}
        self._searched: list[tuple[Overlays, Any]] = []
        for owner, name in _EXPENSIVE:
            patches.enter_context(mock.patch.object(owner, name, self._remembered(getattr(owner, name))))
        for rule, switches in RULES.items():
            for owner, name, without in switches:
                patches.enter_context(mock.patch.object(owner, name, self._switched(rule, owner, name, without)))
        self._score = Overlays._score
        patches.enter_context(mock.patch.object(Overlays, "_score", lambda *given: self._noted(*given)))
        self._clean = Clean()

    def results(self, path: Path) -> Iterator[tuple[str | None, Rows]]:
        """Yield a video's clips with all rules, and then without each rule that changes a crop, trim or score."""
        self._off, self._acted, self._answers, self._searched = None, set(), {}, []
        yield None, self._clean.clips(path)
        searched, acted = self._searched[:], [rule for rule in RULES if rule in self._acted]
        with_all = self._repairs(searched)
        for self._off in acted:
            if self._repairs(searched) != with_all:
                yield self._off, self._clean.clips(path)

    def _repairs(self, searched: list[tuple[Overlays, Any]]) -> list[Any]:
        repairs = []
        for scorer, clip in searched:
            columns = self._score(scorer, clip)
            if isinstance(columns, dict):
                place = [value for name, value in columns.items() if name.startswith("clean_")]
                repairs.append((place, self._clean.reasons(columns)))
        return repairs

    def _noted(self, scorer: Overlays, clip: Any) -> Any:
        self._searched.append((scorer, clip))
        return self._score(scorer, clip)

    def _remembered(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def remembered(first: Any, *rest: Any, **named: Any) -> Any:
            of_first = first if hasattr(first, "shape") else id(first)
            key = function, hashlib.sha1(pickle.dumps((of_first, rest, named))).digest()
            if key not in self._answers:
                self._answers[key] = function(first, *rest, **named)
            return self._answers[key]

        return remembered

    def _switched(self, rule: str, owner: Any, name: str, without: Callable[..., Any]) -> Callable[..., Any]:
        inner = getattr(owner, name)  # it may be switched for another rule already
        real = getattr(inner, "real", inner)

        def switched(*given: Any, **named: Any) -> Any:
            if self._off == rule:
                return without(real, *given, **named)
            result = inner(*given, **named)
            if self._off is None and pickle.dumps(result) != pickle.dumps(without(real, *given, **named)):
                self._acted.add(rule)
            return result

        switched.real = real
        return switched


def mistakes_in_video(video: Labels, rows: Rows) -> int:
    """Count the delivered clips with a fault, and the usable ones that are lost."""
    from_s, until_s = labelled_s(video)
    exported = [planned_delivery(row) for row in rows if not row["reasons"]]
    exported = [clip for clip in exported if from_s < (clip.start_s + clip.end_s) / 2 < until_s]
    faulty = [clip for clip in exported if clean.faults(clip, video) - {"unlabelled"}]
    lost = [cause for cause, _ in clean.losses(exported, rows, video) if "kept with" not in cause]
    return len(faulty) + len(lost)


def planned_delivery(row: dict[str, Any]) -> Delivered:
    """Return the frames and the rectangle that an export takes from a stored clip."""
    delivery = plan_delivery(row, MAX_LOSS)
    left, top, width, height = delivery.box
    sides = zip((left, top, left + width, top + height), (row["width"], row["height"]) * 2, strict=True)
    rate_fps = delivery.distinct.rate_fps if delivery.distinct else row["rate_fps"]
    return Delivered(*edits.delivered_s(row, delivery), rate_fps, [100 * at / side for at, side in sides])


def _mistakes_in_edit(edit: edits.Edit, rows: Rows) -> int:
    return int(edits.mistake(edit, rows) is not None)


def judged_videos(folder: Path, work: Path, every: int, longest_s: float) -> Iterator[tuple[str, Path, Any]]:
    """Yield each video with its group, and with a function that counts the mistakes in its clips."""
    lists = "single_shots", "clean_videos", "clean_footage"
    for path, video in edit_sweep.untrained_videos(folder, "tuning", *lists).items():
        duration_s = probe(path).duration_s
        if duration_s <= longest_s or "footage" in video:
            one_shot = {"clips": [{"span_s": (0, duration_s)}], "transitions_s": []}
            yield "real", path, functools.partial(mistakes_in_video, one_shot | video)
    for _, name, file in edit_sweep.cases(edit_sweep.good_shots(folder, "tuning"), work, every):
        yield "edited", file, functools.partial(_mistakes_in_edit, edits.EDITS[name])


def main() -> None:
    parser = edit_sweep.options_parser(__doc__)
    parser.add_argument("--longest", type=float, default=25, help="seconds of a real video, but for difficult footage")
    options = parser.parse_args()
    videos, changes, helps, harms = Counter(), Counter(), Counter(), Counter()
    with contextlib.ExitStack() as patches:
        ablation = Ablation(patches)
        for group, path, count in judged_videos(options.folder, options.work, options.every, options.longest):
            mistakes = {rule: count(rows) for rule, rows in ablation.results(path)}
            with_all = mistakes.pop(None)
            videos[group] += 1
            changes.update(mistakes.keys())
            for rule, without in mistakes.items():
                helps[rule, group] += without > with_all
                harms[rule, group] += without < with_all
                if without != with_all:
                    print(f"  {path.name}: {with_all} mistakes, and {without} without {rule}", flush=True)
    print(f"{videos['real']} real videos and {videos['edited']} edited shots")
    rows = []
    for rule in RULES:
        counts = (each[rule, group] for group in ("real", "edited") for each in (helps, harms))
        rows.append([rule, changes[rule], *counts])
    print_table(["rule", "changes", "real: helps", "harms", "edited: helps", "harms"], rows)


if __name__ == "__main__":
    main()

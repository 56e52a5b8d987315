"""What a person did in an export's folder, and which of the planned files it applies to.

An edited caption or a deleted video is about footage. When a clip is exported at another size or in other lengths, each
new file takes over from the earlier file that showed most of its frames.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from pipelines.trainers._destination import BYTE_ORDER_MARK, Destination
from pipelines.trainers._owners import Files, clip_id_of
from pipelines.trainers.plan import DELETED, ExportPlan, LeftOut, Planned
from pipelines.trainers.target import Bucket, Model

LEAVING = "leaving"
"""Marks a file in the record that the export is about to remove, so that it never counts as deleted by a person."""
TRIMMED = "trimmed"
"""In a file's record, how many frames were trimmed off the start of its clip. Its name counts from there."""
NEXT_CAPTION = "next_caption"
"""In a file's record, the mark of a caption that the export is about to write, so that it never counts as an edit."""
_BUCKET = re.compile(r"\d+x\d+x\d+")


class _Frames(NamedTuple):
    """A range of a stored clip, at the model's frame rate."""

    start: int
    end: int

    @classmethod
    def of(cls, name: str, trimmed: int) -> _Frames:
        folder, _, file = name.partition("/")
        start = trimmed + int(next(filter(str.isdigit, file.split("-")[1:]), 0))
        return cls(start, start + Bucket.named(folder).frames)

    def overlap(self, other: _Frames) -> int:
        """The number of common frames; negative for a gap."""
        return min(self.end, other.end) - max(self.start, other.start)


def trimmed_frames(clip: Planned, model: Model | None) -> int:
    """The value of `TRIMMED` for the files of a clip."""
    delivery = clip.delivery(model, "keep")
    if model is None or delivery.span is None:
        return 0
    return round(delivery.span.start / delivery.stored.frames * delivery.stored.duration_s * model.rate_fps)


def mark(text: str) -> str:
    """What the record keeps of a text that the export wrote."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def settle_captions(out: Destination, files: Mapping[str, dict[str, str]]) -> None:
    """Record the captions that an interrupted export has written."""
    announced = {name: file.pop(NEXT_CAPTION) for name, file in files.items() if NEXT_CAPTION in file}
    for name, text in out.captions(list(announced)).items():
        if mark(text.strip()) == announced[name]:
            files[name]["caption"] = announced[name]


def remove_byte_order_marks(out: Destination, files: Files) -> None:
    """Some editors begin a file with this mark. Trainers read it as the first character of the trigger word."""
    for name, text in out.captions(list(files)).items():
        if text.startswith(BYTE_ORDER_MARK):
            out.put(f"{name}.txt", text.removeprefix(BYTE_ORDER_MARK))


def unused_captions(out: Destination, files: Files, plan: ExportPlan) -> list[str]:
    """The names of the edited captions that earlier exports of these clips have left without a video."""
    clip_ids = {clip.row["clip_id"] for clip in plan.clips}
    buckets = [folder for folder in out.storage.folders("") if _BUCKET.fullmatch(folder)] if files else []
    texts = (f"{folder}/{name}" for folder in buckets for name in out.storage.list(folder) if name.endswith(".txt"))
    names = (text.removesuffix(".txt") for text in texts)
    return sorted(name for name in names if name not in files and clip_id_of(name) in clip_ids)


def inherited_captions(out: Destination, files: Files, plan: ExportPlan) -> dict[str, str]:
    """The edited captions that new files take over, by their names. One with spoken words fits only the same frames."""
    has_speech = plan.template is not None and plan.template.has_speech
    files = {**files, **{name: {"caption": ""} for name in unused_captions(out, files, plan)}}
    texts = out.captions([name for name, file in files.items() if "caption" in file])
    edited = {name: text for name, text in texts.items() if mark(text.strip()) != files[name]["caption"]}
    return {
        name: edited[earlier]
        for name, frames, earlier, its_frames in _predecessors(files, plan)
        if earlier != name and earlier in edited and (frames == its_frames or not has_speech)
    }


def leave_out_deleted(out: Destination, files: Files, plan: ExportPlan) -> None:
    """Take the videos that a person has deleted out of the plan. If that is all of them, the export starts over."""
    there = set(out.clips({name.partition("/")[0] for name in files}))
    gone = {name for name, file in files.items() if name not in there and LEAVING not in file}
    deleted = {
        name
        for name, frames, earlier, its_frames in _predecessors(files, plan)
        if earlier in gone and name not in there and frames.overlap(its_frames) >= 0
    }
    if not deleted or len(deleted) == sum(len(clip.files) for clip in plan.clips):
        return
    remaining = []
    for clip in plan.clips:
        row = clip.row
        for name, piece in zip(clip.names, clip.pieces(plan.model), strict=True):
            if name in deleted:
                plan.deleted[name] = clip
                start_s, seconds = round(row["start_s"] + piece.start_s, 3), round(piece.end_s - piece.start_s, 3)
                plan.left_out.append(LeftOut(row["clip_id"], row["source_uri"], start_s, seconds, DELETED))
        if not deleted.issuperset(clip.names):
            kept = (each for name, each in zip(clip.names, clip.stretches, strict=False) if name not in deleted)
            remaining.append(replace(clip, stretches=tuple(kept)))
    plan.clips = remaining


def _predecessors(files: Files, plan: ExportPlan) -> Iterator[tuple[str, _Frames, str, _Frames]]:
    """Each planned file of a clip that was exported before, and the finished file that showed most of its frames."""
    by_clip: dict[str, list[str]] = defaultdict(list)
    for name, file in files.items():  # unused captions come last, so they lose against an equal file
        if "caption" in file:  # it is written after the video
            by_clip[clip_id_of(name)].append(name)
    for clip in plan.clips:
        if names := by_clip.get(clip.row["clip_id"]):
            trimmed = trimmed_frames(clip, plan.model)  # also assumed for earlier releases, which recorded none
            earlier = {name: _Frames.of(name, int(files[name].get(TRIMMED, trimmed))) for name in names}
            for name in clip.names:
                frames = _Frames.of(name, trimmed)
                nearest = name if name in earlier else _most_overlapping(frames, earlier)
                yield name, frames, nearest, earlier[nearest]


def _most_overlapping(frames: _Frames, others: Mapping[str, _Frames]) -> str:
    """Of equals, the shortest: its caption was written for no other frames."""
    return max(others, key=lambda name: (frames.overlap(others[name]), others[name].start - others[name].end))

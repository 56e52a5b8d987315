"""A plan as the page shows it: its files in the order of their videos, each with its caption and its video."""

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from curation.clips.correction import MANUAL_CROP
from curation.clips.render import render
from curation.plural import plural
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision, splits_of
from pipelines.catalog.tables.media import clip_media
from pipelines.catalog.words import formatting
from pipelines.catalog.words.display import drawn_mask, for_player
from pipelines.dashboard.common.files import plain_codec
from pipelines.dashboard.export._choices import AS_NEEDED
from pipelines.export.sizes import NO_SHARED_SIZE, TINY, TOO_SMALL
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.plan import DELETED, MASKED, NO_CAPTION, TOO_SHORT, TRIMMED, ExportPlan, LeftOut, Planned
from pipelines.trainers.run import Order, preview
from pipelines.trainers.target import Bucket
from pipelines.trainers.write import FinalCaption, final_captions

_MOST_CLIPS = 20_000  # the plan is made again, in the dashboard's memory, for every change of the form
_FOUND_IN_BROWSE = 1000  # it looks for the clip of a link among so many of the view


class File(NamedTuple):
    """One video of the export. `number` counts the files of its clip."""

    name: str
    clip: Planned
    number: int
    bucket: Bucket
    start_s: float
    """In the source video."""
    seconds: float
    caption: FinalCaption

    @property
    def has_manual_crop(self) -> bool:
        return self.clip.row.get(MANUAL_CROP[0]) is not None

    @property
    def mask(self) -> dict[str, str] | None:
        """The image that the trainer gets as its loss mask, for the templates."""
        still = self.clip.masks.get(self.clip.stretches[self.number], ()) if self.clip.masks else ()
        return drawn_mask(still, (0, 0, *self.clip.size))

    @property
    def ends_mid_sentence(self) -> bool:
        return bool(self.clip.mid_sentence) and self.clip.stretches[self.number] in self.clip.mid_sentence


class TooLarge(DatasetError):
    """The decision keeps more clips than the page plans."""


@dataclass(frozen=True)
class Preview:
    """What an order would write into a folder."""

    dataset: Dataset
    order: Order
    folder: Path
    plan: ExportPlan
    files: dict[str, File]
    kept: int
    dropped: int
    """Clips that the decision does not keep."""
    has_splits: bool

    @property
    def repairs(self) -> str:
        """What the decision's `crop: auto` does to its clips, in words; empty if it trims none."""
        record = read_decision(self.dataset, self.order.decision)
        return formatting.repair_words(record) if record.get("trimmed_s") else ""

    @classmethod
    def of(cls, dataset: Dataset, order: Order, folder: Path) -> Preview:
        """Raises DatasetError if the order cannot be met."""
        record = read_decision(dataset, order.decision)
        clips = record["clips"]
        if clips["kept"] > _MOST_CLIPS:
            raise TooLarge(
                f"{order.decision} keeps {formatting.clip_count(clips['kept'])}, and this page previews up to "
                f"{formatting.count(_MOST_CLIPS)}. Set a budget on the Balance page, or run the command."
            )
        plan = preview(dataset, order, folder)
        captions = final_captions(plan, TRAINERS[order.trainer], folder)
        files = {}
        for clip in sorted(plan.clips, key=lambda each: (each.row["source_uri"], each.row["start_s"])):
            for number, ((stem, bucket), piece) in enumerate(zip(clip.files, clip.pieces(plan.model), strict=True)):
                name, start_s = f"{bucket.name}/{stem}", clip.row["start_s"] + piece.start_s
                files[name] = File(name, clip, number, bucket, start_s, piece.end_s - piece.start_s, captions[name])
        dropped = clips["candidates"] - clips["kept"]
        return cls(dataset, order, folder, plan, files, clips["kept"], dropped, bool(splits_of(record)))

    @property
    def key(self) -> str:
        """Changes with the folder, and with any file or caption. A file's name says all that it holds."""
        captions = [(name, file.caption) for name, file in self.files.items()]
        content = self.dataset.storage.uri, self.order.trainer, self.order.model, self.folder, captions
        return hashlib.sha256(repr(content).encode()).hexdigest()[:16]

    def editor_query(self, clip_id: str, source_uri: str) -> str:
        """The view of Browse that has this clip open, among the kept ones or, if those are many, its video's."""
        view = {"decision": self.order.decision, "verdict": "kept", "clip": clip_id}
        if self.kept > _FOUND_IN_BROWSE:
            view["source"] = without_secrets(source_uri)
        return urlencode(view)

    def video(self, file: File) -> bytes:
        """The mp4 as the export writes it, unless it is a copy in a format that browsers lack. Raises CannotDecode."""
        model = self.plan.model
        delivery = file.clip.delivery(model, TRAINERS[self.order.trainer].audio(model))
        delivery = replace(delivery, pieces=delivery.pieces[file.number : file.number + 1])
        stored = clip_media(self.dataset, file.clip.row)
        if model is None and plain_codec(len(stored), lambda at, count: stored[at : at + count]) != "h264":
            delivery = for_player(delivery)
        return render(stored, delivery)


# ----------------------------------------------------------------------------------------------------------------------
# What a plan leaves out, by reason, and the way to get it in.

_EXAMPLES = 6


class Fix(NamedTuple):
    """A sentence, and any button that sets a field of the form to a value."""

    words: str = ""
    button: str = ""
    field: str = ""
    value: str = ""


class Group(NamedTuple):
    """The clips that are left out for one reason."""

    reason: str
    clips: int
    seconds: float
    examples: list[LeftOut]
    fix: Fix


def groups(plan: ExportPlan) -> list[Group]:
    """The most footage first. What is only trimmed off the ends of exported clips is no group."""
    by_reason: dict[str, list[LeftOut]] = {}
    for each in plan.left_out:
        if each.reason != TRIMMED:
            by_reason.setdefault(each.reason, []).append(each)
    found = [
        Group(reason.partition(";")[0], len(clips), _seconds(clips), clips[:_EXAMPLES], _fix(plan, reason, clips))
        for reason, clips in by_reason.items()
    ]
    return sorted(found, key=lambda group: -group.seconds)


def trimmed_s(plan: ExportPlan) -> float:
    return _seconds([each for each in plan.left_out if each.reason == TRIMMED])


def _seconds(clips: list[LeftOut]) -> float:
    return sum(each.seconds for each in clips)


def _fix(plan: ExportPlan, reason: str, clips: list[LeftOut]) -> Fix:
    if reason == NO_CAPTION:
        return Fix("Click a clip to type its caption.")
    if reason == DELETED:
        return Fix("To get them back, run the command below with --restore-deleted.")
    if reason == MASKED:
        readers = " and ".join(name for name, trainer in TRAINERS.items() if trainer.reads_masks)
        return Fix(f"Of the trainers here, {readers} do, but not for ltx-video.")
    if reason.startswith(TOO_SHORT):
        return _shorter_length(plan, clips)
    if reason.startswith(TINY):
        return Fix("To export one anyway, click it and press None under Crop.")
    if reason.startswith(NO_SHARED_SIZE) or (reason.startswith(TOO_SMALL) and plan.sizing and plan.sizing.exact):
        return Fix(button="Use as many sizes as needed", field="sizes", value=AS_NEEDED)
    if reason.startswith(TOO_SMALL):
        return Fix("The model takes no smaller frames.")
    return Fix("Choose that split to export it, into a folder of its own.")


def _shorter_length(plan: ExportPlan, clips: list[LeftOut]) -> Fix:
    """The length that takes all of these clips that last a second."""
    model = plan.model
    assert model is not None
    reached = [model.fitting(int(each.seconds * model.rate_fps)) for each in clips]
    least = model.only_lengths[0] if model.only_lengths else model.rate_fps
    usable = [frames for frames in reached if frames >= least]
    if not usable:
        return Fix("Click a clip to join it with its neighbour, if they are one shot.")
    lengths = ",".join(map(str, sorted({min(usable), *plan.lengths})))
    return Fix(button=f"Add a length of {plural(min(usable), 'frame')}", field="frames", value=lengths)

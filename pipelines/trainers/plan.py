"""What an export for a trainer will hold, from the data set's tables alone: pieces, buckets, and what is left out."""

import math
import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from curation.advice import Advised
from curation.clips.clip import Stretch
from curation.clips.correction import MANUAL_CROP
from curation.clips.delivery import COLUMNS, Audio, Delivery, OutputFormat, plan_delivery
from curation.clips.mask import mask_between
from curation.fetch.content_credentials import SOURCE_TYPE
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.plural import plural
from curation.rules.repairs import limit_of, masks_overlays
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.scorers.transcript import writing
from curation.url_secrets import has_secrets
from curation.weights.registry import Choice
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.missing_captions import caption_command, missing_captions_note
from pipelines.catalog.queries import clip_columns
from pipelines.catalog.rows.corrected_values import delivered_columns
from pipelines.export import sizes
from pipelines.export.kept import secrets_warning
from pipelines.export.lengths import (
    MOST,
    Lengths,
    Speech,
    choose,
    extend,
    kept,
    pack,
    placed,
    with_lengths_for_speech,
)
from pipelines.export.sizes import Shape, Size, Sizing, size_notes
from pipelines.trainers._masks import Still, name_part, still_mask
from pipelines.trainers._template import Piece, Template
from pipelines.trainers.captions import Captioner
from pipelines.trainers.kept import Kept, open_kept
from pipelines.trainers.option_error import OptionError
from pipelines.trainers.target import AS_CUT, Bucket, Model

_COLUMNS = (
    *("clip_id", "source_uri", "start_s", "has_audio", "media_file", "media_offset", "media_size"),
    *COLUMNS,
    *(f"caption_{kind}" for kind in (*CAPTIONS, "edited")),
)
_OPTIONAL_COLUMNS = (*sizes.COLUMNS, "loudness", "real_scale", *(f"caption_{kind}_model" for kind in CAPTIONS))
NO_CAPTION = "no caption"
MASKED = "masked, and this trainer does not read loss masks"
DELETED = "deleted from this folder; --restore-deleted writes them again"
TOO_SHORT = "shorter than"
TRIMMED = "trimmed at both ends to fit the lengths"
_ENOUGH = 0.01  # of a frame: durations are sums of rounded numbers
_SILENT_LUFS = -70  # the `loudness` of a track on which nothing is heard


class FixedFile(NamedTuple):
    """A file in the folder that stays as it is. `stem`: its clip's id, and its crop if it has one."""

    stem: str
    size: Size
    stretch: Stretch


Fixed = Mapping[str, Sequence[FixedFile]]
"""By clip id."""


class NoCaptions(DatasetError):
    """No clip has the caption that is asked for."""


class NothingKept(DatasetError):
    """The decision keeps no clip, or none in the split."""


@dataclass(frozen=True)
class Planned:
    """A clip with its caption and the stretches of it that are written, all of one size. None: it is copied whole."""

    row: Mapping[str, Any]
    caption: str
    size: Size
    stretches: tuple[Stretch, ...] = ()
    even_motion: bool = False
    label: str = ""
    """Ends the names of its files: `Model.label`."""
    mute: bool = False
    """Its audio is silent, and is removed."""
    anew: str | None = None
    """The kind of caption that is written anew for each piece that shows only a part of it."""
    mid_sentence: frozenset[Stretch] = frozenset()
    """The stretches that end in the middle of a sentence."""
    masks: Mapping[Stretch, Still] = field(default_factory=dict)
    """Of the stretches that show an overlay."""
    is_fixed: bool = False
    """Its size and its stretches are those of its files in the folder."""

    def delivery(self, model: Model | None, audio: Audio) -> Delivery:
        """What makes its files."""
        if model is None:
            return self._repaired
        wanted = OutputFormat("h264", self.size, model.rate_fps, self.even_motion, audio="drop" if self.mute else audio)
        return replace(self._repaired, format=wanted, pieces=self.stretches)

    @property
    def _repaired(self) -> Delivery:
        return self.row.get("_delivery") or plan_delivery(self.row, None)

    @property
    def cropped(self) -> float:
        """The fraction of its image that is cut off to give it its size's shape."""
        return sizes.cut_off(self.size, (self.row["width"], self.row["height"]))

    def pieces(self, model: Model | None) -> list[Piece]:
        """What each of its files shows."""
        if model is None:
            return [_whole(self.row)]
        height = self._repaired.box.middle(self.size).height
        ranges = [(each.start, each.start + each.frames) for each in self.stretches]
        return [Piece(self.row, start / model.rate_fps, end / model.rate_fps, height) for start, end in ranges]

    @property
    def files(self) -> list[tuple[str, Bucket]]:
        """The name of each stretch's file, without its suffix, and where it belongs. It says all that the file holds,
        so a file of this name need not be written again."""
        clip_id, repaired = self.row["clip_id"], self._repaired
        is_changed = repaired.is_repaired if self.stretches else not repaired.is_stored  # pieces are always tone-mapped
        if is_changed:
            clip_id = _repaired_stem(clip_id, repaired)
        if not self.stretches:
            return [(clip_id, AS_CUT)]
        kind = "-even" * self.even_motion + "-mute" * self.mute + self.label
        return [
            (f"{clip_id}-{each.start:04d}{kind}{name_part(self.masks.get(each, ()))}", Bucket(*self.size, each.frames))
            for each in self.stretches
        ]

    @property
    def names(self) -> list[str]:
        """The paths of its files in the folder, without their suffixes."""
        return [f"{bucket.name}/{name}" for name, bucket in self.files]


def _repaired_stem(clip_id: str, delivery: Delivery) -> str:
    return f"{clip_id}-crop{delivery.key}"


class LeftOut(NamedTuple):
    """A clip that is not exported, or a part of one."""

    clip_id: str
    source_uri: str
    start_s: float
    seconds: float
    reason: str


@dataclass
class ExportPlan:
    """What is written, and what is not."""

    model: Model | None
    lengths: Lengths = ()
    clips: list[Planned] = field(default_factory=list)
    left_out: list[LeftOut] = field(default_factory=list)
    others: dict[Lengths, float] = field(default_factory=dict)
    """Seconds that other lengths would keep."""
    notes: list[str] = field(default_factory=list)
    """What to know before training on it, one sentence each."""
    sizing: Sizing | None = None
    """None if clips are copied."""
    template: Template | None = None
    """Composes each file's caption; `Planned.caption` is then only its `{caption}`."""
    captioners: Mapping[str, Choice] = field(default_factory=dict)
    """By role, the models that write `Planned.anew`."""
    deleted: dict[str, Planned] = field(default_factory=dict)
    """The files that are left out because a person has deleted them from the folder, each with its clip."""
    columns: Sequence[str] = ()
    """Of `columns.csv`."""
    renews: bool = False
    """Videos that the folder has already are written again."""
    split: str = ""
    choices: dict[str, str] = field(default_factory=dict)
    """What was asked for, by the names of the page Export's fields."""
    made_from: dict[str, str] = field(default_factory=dict)
    """The state of the dataset and the choices that gave this plan: see `curation.dataset.made_from`."""

    def captions(self, clip: Planned) -> list[str]:
        """Of the clip's files, before any is captioned anew."""
        if self.template is None:
            return [clip.caption] * len(clip.files)
        return [self.template.caption(piece, clip.caption) for piece in clip.pieces(self.model)]

    def buckets(self) -> dict[Bucket, tuple[int, float]]:
        """Number and seconds of the pieces in each bucket, the largest and longest first."""
        found: dict[Bucket, tuple[int, float]] = {}
        for clip in self.clips:
            for _, bucket in clip.files:
                number, seconds = found.get(bucket, (0, 0.0))
                length = bucket.frames / self.model.rate_fps if self.model else clip.row["duration_s"]
                found[bucket] = number + 1, seconds + length
        return dict(sorted(found.items(), reverse=True))

    def masks(self) -> dict[str, Still]:
        """The mask of each converted file, which may be empty, by its path in the folder without the suffix."""
        return {
            name: clip.masks.get(stretch, ())
            for clip in self.clips
            for stretch, name in zip(clip.stretches, clip.names, strict=False)
        }

    @property
    def used_s(self) -> float:
        """Seconds in the buckets."""
        return sum(seconds for _, seconds in self.buckets().values())

    def reasons(self) -> dict[str, tuple[int, float]]:
        """How many clips, and seconds, are left out for each reason."""
        found: dict[str, tuple[int, float]] = {}
        for each in self.left_out:
            clips, seconds = found.get(each.reason, (0, 0.0))
            found[each.reason] = clips + 1, seconds + each.seconds
        return found

    @property
    def all_s(self) -> float:
        """Seconds in the clips that the decision keeps."""
        return self.used_s + sum(each.seconds for each in self.left_out)


def plan(
    dataset: Dataset,
    decision: str,
    model: Model | None,
    caption: Captioner,
    *,
    lengths: Lengths | None = None,
    split: str = "train",
    sizing: Sizing | None = None,
    template: Template | None = None,
    known_lengths: Lengths = (),
    fixed: Fixed | None = None,
    reads_masks: bool = False,
) -> ExportPlan:
    """Plan the export of a decision's clips for a model; for none, as they were cut.

    Args:
        lengths: in frames; those that fit the clips when None.
        split: of a decision with a validation split; the other one is left out.
        sizing: by default, no clip exceeds the area of the model's size.
        template: composes the captions; `caption` gives its `{caption}`.
        known_lengths: those of an earlier export, which are kept to where they fit.
        fixed: the clips that are not planned anew, unless their crop has changed or their lengths are not asked for.
        reads_masks: of the trainer. Without it, clips with a mask are left out.

    Raises:
        DatasetError: there is no such decision, or no clip of it can be exported: which, and what to do.
    """
    exported = open_kept(dataset, decision)
    stored = clip_columns.names(exported.snapshot)
    spoken = (*writing.COLUMNS, writing.EDITED) if model and model.makes_audio else ()
    columns = [name for name in (*_OPTIONAL_COLUMNS, SOURCE_TYPE, OPT_OUT, *spoken) if name in stored]
    rows = _rows(exported, split, [*columns, *(template.columns(stored) if template else ())])
    found = ExportPlan(model, notes=exported.warnings(), template=template)
    found.notes += secrets_warning(sum(has_secrets(row["source_uri"]) for row in rows))
    captioned = []
    for row in rows:
        text = caption(row)
        if row["_split"] != split:
            found.left_out.append(_left_out(row, row["duration_s"], f"in the {row['_split']} split"))
        elif row["_delivery"].mask and not reads_masks:
            found.left_out.append(_left_out(row, row["duration_s"], MASKED))
        elif template.caption(_whole(row), text) if template else text:
            captioned.append((row, text))
        else:
            found.left_out.append(_left_out(row, row["duration_s"], NO_CAPTION))
    if not captioned and NO_CAPTION not in found.reasons():
        raise DatasetError(f"every clip that {decision!r} keeps is {MASKED}; export shards, or for one that does")
    if not captioned:
        raise NoCaptions(
            f"no clip that {decision!r} keeps has such a caption. Generate captions "
            f"({shlex.join(caption_command(dataset, decision, only_uncaptioned=False))}), give a list of your own "
            "(--caption FILE.csv), or train on a trigger word alone (--caption none --trigger WORD)"
        )
    left_out = {each.clip_id for each in found.left_out if each.reason == NO_CAPTION}
    if missing := sum(row["clip_id"] in left_out and not clip_caption(row) for row in rows):
        found.notes.append(missing_captions_note(dataset, decision, missing))
    if model is None:
        found.clips = [Planned(row, text, (row["width"], row["height"])) for row, text in captioned]
    else:
        found.sizing = sizing = sizing or Sizing(model.size)
        counts = Counter(_frames(row, model) for row, _ in captioned)
        if lengths is None and known_lengths:
            lengths = extend(counts, model, known_lengths)
        elif lengths is None:
            lengths = _new_lengths(found, captioned, counts, model)
        _cut(found, captioned, model, lengths, sizing, fixed or {})
    return found


def _whole(row: Mapping[str, Any]) -> Piece:
    return Piece(row, 0.0, row["duration_s"], row["height"])


def _rows(exported: Kept, split: str, columns: Sequence[str]) -> list[dict[str, Any]]:
    """The kept clips in order of their ids, in the size and rate that their `_delivery` gives."""
    decision, limit = exported.record["name"], limit_of(exported.record)
    if not len(exported.selected.clips):
        raise NothingKept(
            Advised(
                f"decision {decision!r} keeps no clip", ": decide with wider rules (clipmill decide), or export another"
            )
        )
    rows = []
    for side, row in exported.rows(list(dict.fromkeys([*_COLUMNS, *columns]))):
        delivery = plan_delivery(row, limit, masks=masks_overlays(exported.record))
        rows.append(row | delivered_columns(row, delivery) | {"_delivery": delivery, "_split": side})
    if not any(row["_split"] == split for row in rows):
        raise NothingKept(f"decision {decision!r} has no clip in the split {split!r}; see its rule validation_split")
    return sorted(rows, key=lambda row: row["clip_id"])


def _frames(row: Mapping[str, Any], model: Model) -> int:
    return int(row["duration_s"] * model.rate_fps + _ENOUGH)


def _speech(found: ExportPlan, row: Mapping[str, Any], model: Model) -> Speech | None:
    """None if the clip is cut without regard to its sentences."""
    is_heard = model.makes_audio or (found.template is not None and found.template.has_speech)
    return Speech.of(row, _frames(row, model), model.rate_fps) if is_heard else None


def _new_lengths(
    found: ExportPlan, clips: list[tuple[dict[str, Any], str]], counts: Counter[int], model: Model
) -> Lengths:
    """For a new folder. Dialogue gets more of them, unless the buckets are to be few."""
    lengths, sizing = choose(counts, model), found.sizing
    if sizing is None or sizing.full_buckets or sizing.most:
        return lengths
    spoken = [speech for row, _ in clips if (speech := _speech(found, row, model))]
    return with_lengths_for_speech(lengths, spoken, counts, model) if spoken else lengths


def _cut(
    found: ExportPlan,
    clips: list[tuple[dict[str, Any], str]],
    model: Model,
    lengths: Lengths,
    sizing: Sizing,
    fixed: Fixed,
) -> None:
    """Choose sizes, and cut every clip into pieces."""
    frames = {row["clip_id"]: _frames(row, model) for row, _ in clips}
    counts, longest = Counter(frames.values()), max(frames.values())
    found.lengths = tuple(length for length in lengths if length <= longest)
    if not found.lengths or all(min(row["width"], row["height"]) < model.size_step_px for row, _ in clips):
        raise _too_small(len(clips), longest, lengths[0], model)
    shapes = {row["clip_id"]: (_shape(row, sizing), frames[row["clip_id"]]) for row, _ in clips}
    long_enough = {name: shape for name, shape in shapes.items() if shape[1] >= found.lengths[0]}
    chosen = sizing.assign(long_enough, model.size_step_px, _staying(sizing, clips))
    found.notes += size_notes(sizing, long_enough, chosen, model.size_step_px)
    shortest = f"{TOO_SHORT} {plural(found.lengths[0], 'frame')} ({found.lengths[0] / model.rate_fps:.1f} s)"
    if lengths[0] == model.shortest and not model.only_lengths:
        shortest += "; --frames takes shorter ones"
    for row, text in clips:
        its_size = chosen.get(row["clip_id"], shortest)
        pieces = pack(frames[row["clip_id"]], found.lengths)
        if as_it_is := _as_in_folder(row, text, fixed.get(row["clip_id"], ()), found.lengths):
            _add(found, model, as_it_is)
        elif isinstance(its_size, str):
            found.left_out.append(_left_out(row, row["duration_s"], its_size))
        elif not pieces:
            found.left_out.append(_left_out(row, row["duration_s"], shortest))
        else:
            _add(found, model, _in_pieces(found, model, Planned(_framed(row, its_size), text, its_size), pieces))
    if staying := sum(clip.is_fixed for clip in found.clips):
        found.notes.append(
            f"{plural(staying, 'clip keeps', 'clips keep')} the size and the pieces that this folder has; "
            "a new folder may crop less, and ends pieces between sentences"
        )
    if not found.clips:
        facts = "; ".join(reason.partition(";")[0] for reason in found.reasons())
        advice = "".join(reason[reason.index(";") :] for reason in found.reasons() if ";" in reason)
        raise DatasetError(Advised(f"all {plural(len(clips), 'clip is', 'clips are')} left out: {facts}", advice))
    sets = {choose(counts, model, most) for most in range(1, MOST + 1)} | {(model.longest,)}
    for other in sorted(sets - {found.lengths}, key=lambda each: (len(each), each)):
        found.others[other] = kept(counts, other) / model.rate_fps


def _shape(row: Mapping[str, Any], sizing: Sizing) -> Shape:
    scale = row.get("real_scale") if sizing.real else 1
    if scale is None:
        advice = " for --real-size; measure it with `clipmill score DATASET`, or drop such clips with a rule on it"
        raise DatasetError(Advised(f"clip {row['clip_id']} has no real_scale", advice, "complete"))
    size = math.ceil(row["width"] * scale), math.ceil(row["height"] * scale)
    return Shape(size, is_manual=row.get(MANUAL_CROP[0]) is not None)


def _staying(sizing: Sizing, clips: list[tuple[dict[str, Any], str]]) -> dict[str, Size]:
    """The sizes of the clips that the folder has as they are now. One that was cropped since gets a size anew."""
    sizes_by_id = {stem.partition("-")[0]: size for stem, size in sizing.placed.items()}
    found = {}
    for row, _ in clips:
        size = sizes_by_id.get(row["clip_id"])
        if size and sizing.placed.get(_stem(_framed(row, size))) == size:
            found[row["clip_id"]] = size
    return found


def _framed(row: Mapping[str, Any], size: Size) -> dict[str, Any]:
    return {**row, "_delivery": sizes.framed(row["_delivery"], row, size)}


def _stem(row: Mapping[str, Any]) -> str:
    """How the names of the clip's converted files begin."""
    return _repaired_stem(row["clip_id"], row["_delivery"]) if row["_delivery"].is_repaired else str(row["clip_id"])


def _as_in_folder(row: Mapping[str, Any], text: str, files: Sequence[FixedFile], lengths: Lengths) -> Planned | None:
    """Return the clip as these files have it, if they have its present crop and one of these lengths each."""
    if not files or any(file.stretch.frames not in lengths for file in files):
        return None
    stem, size, _ = files[0]
    stretches = sorted({file.stretch for file in files if file[:2] == (stem, size)}, key=lambda each: each.start)
    for shown in (_framed(row, size), row):  # the crop follows the faces, or is in the middle
        if _stem(shown) == stem:
            return Planned(shown, text, size, tuple(stretches), is_fixed=True)
    return None


def _in_pieces(found: ExportPlan, model: Model, clip: Planned, pieces: list[int]) -> Planned:
    """Return the clip cut to these lengths, or else between its sentences."""
    if speech := _speech(found, clip.row, model):
        stretches = speech.pieces(found.lengths)
        return replace(clip, stretches=stretches, mid_sentence=frozenset(filter(speech.is_cut, stretches)))
    return replace(clip, stretches=placed(pieces, _frames(clip.row, model)))


def _add(found: ExportPlan, model: Model, clip: Planned) -> None:
    """Add those of the clip's stretches that have a caption."""
    row, used = clip.row, sum(each.frames for each in clip.stretches)
    is_silent = row.get("loudness") is not None and row["loudness"] <= _SILENT_LUFS
    clip = replace(clip, label=model.label, mute=is_silent and not model.learns_silence)
    if spare := _frames(row, model) - used:
        found.left_out.append(_left_out(row, spare / model.rate_fps, TRIMMED))
    captioned = tuple(each for each, text in zip(clip.stretches, found.captions(clip), strict=True) if text)
    if lost := used - sum(each.frames for each in captioned):
        found.left_out.append(_left_out(row, lost / model.rate_fps, NO_CAPTION))
    if captioned:
        clip = replace(clip, stretches=captioned)
        found.clips.append(replace(clip, masks=_masks(clip, model)))


def _masks(clip: Planned, model: Model) -> dict[Stretch, Still]:
    whole, found = clip.delivery(model, "keep").mask, {}
    for stretch, piece in zip(clip.stretches, clip.pieces(model), strict=True):
        if mask := mask_between(whole, piece.start_s, piece.end_s):
            found[stretch] = still_mask(mask, clip.size, model.size_step_px)
    return found


def _too_small(clips: int, longest: int, shortest: int, model: Model) -> DatasetError:
    """What is wrong when no clip can be used, and the way out."""
    said = (
        f"all {plural(clips, 'clip is', 'clips are')} smaller than {model.size_step_px} pixels or shorter than "
        f"{plural(shortest, 'frame')} "
        f"({shortest / model.rate_fps:.1f} s at {model.rate_fps} fps); the longest has {longest}"
    )
    if longest > model.frame_step and not model.only_lengths:
        return OptionError("--frames", f"{said}: a length of {model.fitting(longest)} takes it")
    return DatasetError(Advised(f"{said}: cut longer clips", " (clips.min in the job's spec)"))


def _left_out(row: Mapping[str, Any], seconds: float, reason: str) -> LeftOut:
    return LeftOut(row["clip_id"], row["source_uri"], row["start_s"], round(seconds, 3), reason)

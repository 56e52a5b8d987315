"""The captions of an export's files. A piece that shows only a part of its clip is shown to the job's captioner."""

import logging
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any

from curation import gpu
from curation.advice import Advised
from curation.clips.frames import ClipFrames
from curation.errors import CannotDecode
from curation.scorers.captions import chat
from curation.scorers.captions.captioners import Captioners
from curation.scoring.scorer import KEY_FRAMES, ClipInput
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice, check, load
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers._destination import Destination
from pipelines.trainers._template import Piece
from pipelines.trainers.plan import ExportPlan

Files = Mapping[str, dict[str, str]]
"""`Record.files`, which keeps what the captioner wrote."""
_BATCH = 8
log = logging.getLogger("clipmill.export")


def roles_for(kind: str, choices: Mapping[str, Choice]) -> list[str]:
    """The roles that write a caption of this kind; none if the job has no model for it."""
    if kind != "merged":
        return [f"caption_{kind}"] if f"caption_{kind}" in choices else []
    merged = ("caption_spatial", "caption_temporal", "caption_merge")
    return [role for role in merged if role in choices] if "caption_merge" in choices else []


class PieceCaptions:
    """`missing` names the pieces that the captioner has yet to describe."""

    def __init__(self, plan: ExportPlan, files: Files) -> None:
        self._plan = plan
        self._anew = {
            name: (clip, piece)
            for clip in plan.clips
            if clip.anew
            for name, piece in zip(clip.names, clip.pieces(plan.model), strict=True)
            if not piece.is_whole
        }
        self.missing = {name for name in self._anew if self._stored(name, files) is None}
        self._models: dict[str, Any] = {}

    def load(self) -> None:
        """Load the captioners if a piece needs them. Raises DatasetError if a model or a server is not there."""
        if self.missing:
            self._models = _load(self._plan.captioners)

    def write(self, out: Destination, files: Files) -> Iterator[tuple[int, int]]:
        """Caption the pieces in `files` that lack it. Yields how many of how many are done."""
        names = sorted((name for name in self._anew if name in self.missing and name in files), key=self._kind)
        if names:
            log.warning("captioning %d pieces; --no-piece-captions would give them their clips' captions", len(names))
        for start in range(0, len(names), _BATCH):
            yield start, len(names)
            for kind, group in groupby(names[start : start + _BATCH], self._kind):
                self._caption(kind, list(group), out, files)
        if names:
            yield len(names), len(names)

    def composed(self, files: Files) -> tuple[dict[str, str], int]:
        """The caption of every planned file, and how many of those in `files` the captioner has failed on."""
        plan, failed = self._plan, 0
        texts: dict[str, str] = {}
        for clip in plan.clips:
            texts.update(zip(clip.names, plan.captions(clip), strict=True))
        for name, (_, piece) in self._anew.items():
            if plan.template and (own := self._stored(name, files)):
                texts[name] = plan.template.caption(piece, own)
            elif name in files:
                failed += 1
        return texts, failed

    def _kind(self, name: str) -> str:
        return str(self._anew[name][0].anew)

    def _author(self, name: str) -> str:
        """Changes when `clipmill score` has written the clip's caption with another model or prompt."""
        clip, _ = self._anew[name]
        return " ".join([self._kind(name), *(str(clip.row.get(column)) for column in _model_columns(self._kind(name)))])

    def _stored(self, name: str, files: Files) -> str | None:
        file = files.get(name, {})
        return file.get("piece_caption") if file.get("captioned_by") == self._author(name) else None

    def _caption(self, kind: str, names: Sequence[str], out: Destination, files: Files) -> None:
        roles = roles_for(kind, self._plan.captioners)
        captioners = Captioners(**{role.removeprefix("caption_"): self._models[role] for role in roles})
        clips = {name: clip for name in names if (clip := _read(out, name, self._anew[name][1]))}
        for name, row in zip(clips, captioners.captioned(list(clips.values())), strict=True):
            if text := row.get(f"caption_{kind}"):
                files[name].update(piece_caption=" ".join(text.split()), captioned_by=self._author(name))
            else:
                log.warning("%s: no caption of its own (%s)", name, row.get(f"caption_{kind}_error"))


def _model_columns(kind: str) -> list[str]:
    return [f"caption_{each}_model" for each in (("spatial", "temporal", kind) if kind == "merged" else (kind,))]


def _read(out: Destination, name: str, piece: Piece) -> ClipInput | None:
    data = out.storage.read(f"{name}.mp4")
    try:
        frames, times = ClipFrames(data).rgb(None, KEY_FRAMES.short_side)
    except CannotDecode as error:
        log.warning("%s: no caption of its own (%s)", name, error)
        return None
    return ClipInput(frames, times, data, {"duration_s": piece.end_s - piece.start_s})


def _load(choices: Mapping[str, Choice]) -> dict[str, Any]:
    try:
        if problem := next((each.problem for each in check(choices) if each.problem), None) or chat.problem(choices):
            raise WeightsUnavailable(problem)
        is_local = any(choice.weights for choice in choices.values())
        device = "cuda" if is_local and gpu.memory_bytes() and not gpu.problem() else "cpu"
        return {role: load(choice, device=device) for role, choice in choices.items()}
    except WeightsUnavailable as error:
        advice = "; with --no-piece-captions they get the caption of their clip"
        raise DatasetError(Advised(f"pieces cannot be captioned ({error})", advice)) from None

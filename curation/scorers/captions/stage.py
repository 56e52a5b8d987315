"""Fills in the caption columns of clips (Stable Video Diffusion, section 3.1)."""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode, CannotScore
from curation.scorers.captions import caption_flaws
from curation.scorers.captions.caption_flaws import Written
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.video.clip_frames import sample_clip


class Clip(Protocol):
    """What the stage needs of a clip."""

    row: dict[str, Any]
    """Its columns, which the stage adds to."""

    @property
    def frames(self) -> Sequence[NDArray[np.uint8]]:
        """The first, middle and last frame, RGB."""

    @property
    def data(self) -> bytes | memoryview:
        """The mp4 file."""


class CaptionStage:
    """Captions.

    Args:
        spatial, temporal, short, long, merge: models of these roles, each or None. Those between the first and the last
            look at the whole clip.
        threads: decoding threads.
    """

    def __init__(
        self,
        *,
        spatial: Any | None = None,
        temporal: Any | None = None,
        merge: Any | None = None,
        short: Any | None = None,
        long: Any | None = None,
        threads: int = 1,
    ) -> None:
        self._spatial, self._merge = spatial, merge
        whole = {"temporal": temporal, "short": short, "long": long}
        self._whole = {kind: model for kind, model in whole.items() if model is not None}
        self._threads = threads
        self._captioners = {"spatial": spatial, **self._whole, "merged": merge}
        self.models = {f"caption_{kind}": model.name for kind, model in self._captioners.items() if model is not None}

    def spent(self) -> dict[str, float]:
        """What servers have counted since the last call, by column of `schema.SOURCES`."""
        counted: Counter[str] = Counter()
        for model in self._captioners.values():
            if found := getattr(model, "spent", None):
                counted.update(found)
                found.clear()
        return dict(counted)

    def apply(self, clips: Sequence[Clip]) -> None:
        """Fill in `caption_*`."""
        caching = [model for model in self._captioners.values() if model is not None and hasattr(model, "forget")]
        step = max((model.batch for model in caching), default=len(clips) or 1)  # bounds the encoded frames in memory
        for start in range(0, len(clips), step):
            try:
                if self._spatial is not None:
                    self._caption_frames(clips[start : start + step])
                self._caption_clips(clips[start : start + step])
            finally:
                for model in caching:
                    model.forget()
        if self._merge is not None:
            pairs = [(clip.row.get("caption_spatial"), clip.row.get("caption_temporal")) for clip in clips]
            shown = [[clip.frames for clip in clips]] if getattr(self._merge, "takes", "") == "key_frames" else []
            for clip, answer in zip(clips, self._merge.merge(pairs, *shown), strict=True):
                clip.row["caption_merged_model"] = self._merge.name
                if isinstance(answer, CannotScore):
                    clip.row["caption_merged_error"] = answer.reason
                else:
                    clip.row |= {"caption_merged": answer.text, "merge_fallback": answer.reason}
                    clip.row["caption_merged_flaw"] = caption_flaws.flaw(answer.text)
        for clip in clips:
            _judge(clip.row)

    def _caption_frames(self, clips: Sequence[Clip]) -> None:
        assert self._spatial is not None
        answers: list[str | CannotScore] = [CannotScore("no_frames", "no frame was decoded")] * len(clips)
        seen = [index for index, clip in enumerate(clips) if clip.frames]
        middles = [clips[index].frames[len(clips[index].frames) // 2] for index in seen]
        for index, answer in zip(seen, self._spatial.caption(middles), strict=True):
            answers[index] = answer
        _write_captions(clips, "spatial", self._spatial.name, answers)

    def _caption_clips(self, clips: Sequence[Clip]) -> None:
        decoded: dict[tuple[int, int], list[Any]] = {}  # frames or CannotScore, for all captioners that want the same
        for kind, model in self._whole.items():
            takes = getattr(model, "takes", "frames")
            if takes == "video":
                shown: list[Any] = [bytes(clip.data) for clip in clips]
            elif takes == "key_frames":
                shown = [
                    clip.frames or self._frames(clip, model.frame_count, model.frame_short_side_px) for clip in clips
                ]
            else:
                wanted = (model.frame_count, model.frame_short_side_px)
                if wanted not in decoded:
                    decoded[wanted] = [self._frames(clip, *wanted) for clip in clips]
                shown = decoded[wanted]
            usable = [each for each in shown if not isinstance(each, CannotScore)]
            written = iter(model.caption(usable))
            answers = [each if isinstance(each, CannotScore) else next(written) for each in shown]
            _write_captions(clips, kind, model.name, answers)

    def _frames(self, clip: Clip, count: int, short_side_px: int) -> list[NDArray[np.uint8]] | CannotScore:
        try:
            rate = count / max(clip.row["duration_s"], 1e-3)
            return list(sample_clip(clip.data, rate, short_side_px, threads=self._threads)[0])
        except CannotDecode as error:
            return CannotScore(error.reason, str(error))


def _write_captions(
    clips: Sequence[Clip], kind: str, model: str, answers: Sequence[str | Written | CannotScore]
) -> None:
    assert kind in CAPTIONS
    column = f"caption_{kind}"
    for clip, answer in zip(clips, answers, strict=True):
        clip.row[f"{column}_model"] = model
        if isinstance(answer, CannotScore):
            clip.row[f"{column}_error"] = answer.reason
        elif isinstance(answer, Written):
            clip.row |= {column: answer.text, f"{column}_date": answer.date}
            clip.row[f"{column}_flaw"] = caption_flaws.flaw(answer.text, cut_off=answer.cut_off)
        else:
            clip.row |= {column: answer, f"{column}_flaw": caption_flaws.flaw(answer)}


def _judge(row: dict[str, Any]) -> None:
    """Fill in `caption_flaw` from all of the clip's captions."""
    row["caption_flaw_model"] = caption_flaws.NAME
    if clip_caption(row):
        written = {kind: row[f"caption_{kind}"] for kind in CAPTIONS if row.get(f"caption_{kind}")}
        found = (row.get(f"caption_{kind}_flaw") or caption_flaws.flaw(text) for kind, text in written.items())
        row["caption_flaw"] = caption_flaws.worst(found)
    else:
        row["caption_flaw_error"] = "no_caption"

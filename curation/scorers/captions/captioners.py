"""The caption columns of clips, from the models of the caption roles (Stable Video Diffusion, section 3.1)."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode, CannotScore
from curation.scorers.captions import caption_flaws
from curation.scorers.captions.caption_flaws import Written
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.scoring.scorer import ClipInput, Frames

Row = dict[str, Any]


class Captioners:
    """The models that caption a clip.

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

    def take_usage(self) -> dict[str, float]:
        """What servers have counted since the last call, by column of `schema.SOURCES`."""
        counted: Counter[str] = Counter()
        for model in self._captioners.values():
            if found := getattr(model, "spent", None):
                counted.update(found)
                found.clear()
        return dict(counted)

    def with_frames(self, clip: ClipInput) -> ClipInput:
        """The clip with the frames that the captioners of whole clips would decode."""
        sampled = {}
        for model in self._whole.values():
            if getattr(model, "takes", "frames") != "frames":
                continue
            wanted = _spread_frames(clip, model.frame_count, model.frame_short_side_px)
            if wanted not in sampled:
                with suppress(CannotDecode):  # `captioned` meets it again, and records the reason
                    sampled[wanted] = clip.sample(wanted, self._threads)
        return replace(clip, sampled=sampled)

    def captioned(self, clips: Sequence[ClipInput]) -> list[Row]:
        """The row of each clip with `caption_*` filled in."""
        rows = [dict(clip.row) for clip in clips]
        caching = [model for model in self._captioners.values() if model is not None and hasattr(model, "forget")]
        step = max((model.batch for model in caching), default=len(clips) or 1)  # bounds the encoded frames in memory
        for start in range(0, len(clips), step):
            some = slice(start, start + step)
            try:
                if self._spatial is not None:
                    self._caption_frames(clips[some], rows[some])
                self._caption_clips(clips[some], rows[some])
            finally:
                for model in caching:
                    model.forget()
        if self._merge is not None:
            self._merge_captions(clips, rows)
        for row in rows:
            _judge(row)
        return rows

    def _merge_captions(self, clips: Sequence[ClipInput], rows: Sequence[Row]) -> None:
        assert self._merge is not None
        pairs = [(row.get("caption_spatial"), row.get("caption_temporal")) for row in rows]
        shown = [[list(clip.frames) for clip in clips]] if getattr(self._merge, "takes", "") == "key_frames" else []
        for row, answer in zip(rows, self._merge.merge(pairs, *shown), strict=True):
            if isinstance(answer, CannotScore):
                row["caption_merged_error"] = answer.reason
            else:
                row |= {"caption_merged": answer.text, "merge_fallback": answer.reason}
                row["caption_merged_flaw"] = caption_flaws.flaw(answer.text)

    def _caption_frames(self, clips: Sequence[ClipInput], rows: Sequence[Row]) -> None:
        assert self._spatial is not None
        answers: list[str | CannotScore] = [CannotScore("no_frames", "no frame was decoded")] * len(clips)
        seen = [index for index, clip in enumerate(clips) if len(clip.frames)]
        middles = [clips[index].frames[len(clips[index].frames) // 2] for index in seen]
        for index, answer in zip(seen, self._spatial.caption(middles), strict=True):
            answers[index] = answer
        _write_captions(rows, "spatial", answers)

    def _caption_clips(self, clips: Sequence[ClipInput], rows: Sequence[Row]) -> None:
        decoded: dict[tuple[int, int], list[Any]] = {}  # frames or CannotScore, for all captioners that want the same
        for kind, model in self._whole.items():
            takes = getattr(model, "takes", "frames")
            if takes == "video":
                shown: list[Any] = [_video(clip) for clip in clips]
            elif takes == "key_frames":
                shown = [
                    list(clip.frames) or self._frames(clip, model.frame_count, model.frame_short_side_px)
                    for clip in clips
                ]
            else:
                wanted = (model.frame_count, model.frame_short_side_px)
                if wanted not in decoded:
                    decoded[wanted] = [self._frames(clip, *wanted) for clip in clips]
                shown = decoded[wanted]
            usable = [each for each in shown if not isinstance(each, CannotScore)]
            written = iter(model.caption(usable))
            answers = [each if isinstance(each, CannotScore) else next(written) for each in shown]
            _write_captions(rows, kind, answers)

    def _frames(self, clip: ClipInput, count: int, short_side_px: int) -> list[NDArray[np.uint8]] | CannotScore:
        try:
            return list(clip.sample(_spread_frames(clip, count, short_side_px), self._threads)[0])
        except CannotDecode as error:
            return CannotScore(error.reason, str(error))


def _spread_frames(clip: ClipInput, count: int, short_side_px: int) -> Frames:
    duration_s = clip.trim.duration_s if clip.trim else clip.row["duration_s"]
    return Frames(count / max(duration_s, 1e-3), short_side_px)


def _video(clip: ClipInput) -> bytes | CannotScore:
    try:
        return clip.cropped_data()
    except CannotDecode as error:
        return CannotScore(error.reason, str(error))


def _write_captions(rows: Sequence[Row], kind: str, answers: Sequence[str | Written | CannotScore]) -> None:
    assert kind in CAPTIONS
    column = f"caption_{kind}"
    for row, answer in zip(rows, answers, strict=True):
        if isinstance(answer, CannotScore):
            row[f"{column}_error"] = answer.reason
        elif isinstance(answer, Written):
            row |= {column: answer.text, f"{column}_date": answer.date}
            row[f"{column}_flaw"] = caption_flaws.flaw(answer.text, cut_off=answer.cut_off)
        else:
            row |= {column: answer, f"{column}_flaw": caption_flaws.flaw(answer)}


def _judge(row: Row) -> None:
    """Fill in `caption_flaw` from all of the clip's captions."""
    if clip_caption(row):
        written = {kind: row[f"caption_{kind}"] for kind in CAPTIONS if row.get(f"caption_{kind}")}
        found = (row.get(f"caption_{kind}_flaw") or caption_flaws.flaw(text) for kind, text in written.items())
        row["caption_flaw"] = caption_flaws.worst(found)
    else:
        row["caption_flaw_error"] = "no_caption"

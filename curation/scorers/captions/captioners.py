"""The caption columns of clips (Stable Video Diffusion, section 3.1), and all else that their models are asked.

The questions to one model about the same frames form a group, for which the model reads a clip once.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from curation.errors import CannotDecode, CannotScore
from curation.scorers.captions import caption_flaws
from curation.scorers.captions.answers.check import Written, checked, worst
from curation.scorers.captions.asking import Question, Result, TimedFrames
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.scoring.scorer import ClipInput, Frames

Row = dict[str, Any]
_CAPTION_COLUMNS = {f"caption_{kind}" for kind in CAPTIONS}


@dataclass(eq=False)
class _Group:
    """The models of some columns. The first one answers for all.

    Attributes:
        takes: the clip's `middle` frame, its `key_frames`, other `frames`, or its `video` file.
    """

    takes: str
    models: dict[str, Any] = field(default_factory=dict)

    @property
    def reader(self) -> Any:
        return next(iter(self.models.values()))

    @property
    def is_served(self) -> bool:
        return hasattr(self.reader, "start")

    @property
    def questions(self) -> dict[str, Question]:
        return {column: model.question for column, model in self.models.items()}


@dataclass(frozen=True)
class _Prepared(ClipInput):
    """A clip whose requests to servers are under way."""

    started: Mapping[_Group, Future[dict[str, Result]] | CannotScore] = field(default_factory=dict, repr=False)

    def requests(self) -> list[Future[Any]]:
        """See `curation.scoring.prefetch.Requested`."""
        return [each for each in self.started.values() if isinstance(each, Future)]


class Captioners:
    """The models that caption a clip.

    Args:
        spatial, temporal, short, long, merge: models of these roles, each or None. Those between the first and the last
            look at the whole clip.
        threads: decoding threads.
        asked: the models of fields and yes-or-no questions, by column.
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
        asked: Mapping[str, Any] | None = None,
    ) -> None:
        self._merge, self._threads = merge, threads
        roles = {"spatial": spatial, "temporal": temporal, "short": short, "long": long, "merged": merge}
        self._models = {f"caption_{kind}": model for kind, model in roles.items() if model is not None}
        self._models |= asked or {}
        self.models = {column: model.name for column, model in self._models.items()}
        groups: dict[Hashable, _Group] = {}
        for column, model in self._models.items():
            if column != "caption_merged":
                takes = "middle" if column == "caption_spatial" else getattr(model, "takes", "frames")
                key = takes, getattr(model, "reading", column)
                groups.setdefault(key, _Group(takes)).models[column] = model
        self._groups = list(groups.values())

    def take_usage(self) -> dict[str, float]:
        """What servers have counted since the last call, by column of `schema.SOURCES`."""
        counted: Counter[str] = Counter()
        for model in self._models.values():
            if hasattr(model, "take_spent"):
                counted.update(model.take_spent())
        return dict(counted)

    def with_frames(self, clip: ClipInput) -> ClipInput:
        """The clip with the frames that the models need, and with its requests to servers under way.

        A worker prepares its next batches while it scores one, so a server never idles between batches.
        """
        if isinstance(clip, _Prepared):
            return clip
        for group in self._groups:
            if group.takes == "frames":
                wanted = _spread_frames(clip, group.reader)
                with suppress(CannotDecode):  # `_shown` meets it again, and records the reason
                    clip = replace(clip, sampled={**clip.sampled, wanted: clip.sample(wanted, self._threads)})
        started = {}
        for group in self._groups:
            if group.is_served:
                shown = self._shown(clip, group)
                started[group] = shown if isinstance(shown, CannotScore) else group.reader.start(shown, group.questions)
        if len(started) == len(self._groups):
            clip = replace(clip, sampled={})
        return _Prepared(**vars(clip), started=started)

    def captioned(self, clips: Sequence[ClipInput]) -> list[Row]:
        """The row of each clip with `caption_*` and the asked columns filled in."""
        rows = [dict(clip.row) for clip in clips]
        caching = [model for model in self._models.values() if hasattr(model, "forget")]
        step = max((model.batch for model in caching), default=len(clips) or 1)  # bounds the frames in memory
        for start in range(0, len(clips), step):
            prepared = [self.with_frames(clip) for clip in clips[start : start + step]]
            try:
                for group in self._groups:
                    for row, results in zip(rows[start : start + step], self._results(prepared, group), strict=True):
                        for column, result in results.items():
                            _write(row, column, result)
            finally:
                for model in caching:
                    model.forget()
        if self._merge is not None:
            self._merge_captions(clips, rows)
        for model in self._models.values():
            if hasattr(model, "warn_of_servers"):
                model.warn_of_servers()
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
            elif answer.source == "merged":
                row["merge_fallback"] = None
                _write(row, "caption_merged", answer.written or answer.text)
            else:  # one of the two captions, which has been checked against its own prompt
                row |= {"caption_merged": answer.text, "merge_fallback": answer.reason}
                for ending in ("flaw", "repair", "original"):
                    row[f"caption_merged_{ending}"] = row.get(f"caption_{answer.source}_{ending}")

    def _results(self, clips: Sequence[Any], group: _Group) -> list[Mapping[str, Result]]:
        given = [clip.started[group] if group.is_served else self._shown(clip, group) for clip in clips]
        usable = [each for each in given if not isinstance(each, CannotScore)]
        if group.is_served:
            found = [future.result() for future in usable]
        elif hasattr(group.reader, "answer"):
            found = group.reader.answer(usable, group.questions)
        else:
            found = [dict.fromkeys(group.models, caption) for caption in group.reader.caption(usable)]
        results = iter(found)
        return [dict.fromkeys(group.models, each) if isinstance(each, CannotScore) else next(results) for each in given]

    def _shown(self, clip: ClipInput, group: _Group) -> Any:
        """A frame, frames or an MP4; or CannotScore."""
        if group.takes == "middle":
            if not len(clip.frames):
                return CannotScore("no_frames", "no frame was decoded")
            return clip.frames[len(clip.frames) // 2]
        if group.takes == "key_frames" and len(clip.frames):
            return TimedFrames(clip.frames, clip.times)
        try:
            if group.takes == "video":
                return clip.cropped_data()
            return TimedFrames(*clip.sample(_spread_frames(clip, group.reader), self._threads))
        except CannotDecode as error:
            return CannotScore(error.reason, str(error))


def _spread_frames(clip: ClipInput, model: Any) -> Frames:
    duration_s = clip.trim.duration_s if clip.trim else clip.row["duration_s"]
    return Frames(model.frame_count / max(duration_s, 1e-3), model.frame_short_side_px)


def _write(row: Row, column: str, result: Result) -> None:
    """A flawed caption is stored as an error, so that nothing that reads captions can deliver it."""
    if isinstance(result, Written):
        row[f"{column}_date"] = result.date
    elif isinstance(result, str) and column in _CAPTION_COLUMNS:  # of a model that takes no prompt
        result = checked(result)
    if isinstance(result, CannotScore):
        row[f"{column}_error"] = result.reason
    elif not isinstance(result, Written):
        row[column] = result
    elif flaw := result.flaw or ("cut_off" if result.cut_off else None):
        row[f"{column}_flaw"] = flaw
        row[f"{column}_error"] = caption_flaws.with_answer(f"flawed_caption: {flaw}", result.text)
    else:
        row |= {column: result.text, f"{column}_flaw": None, f"{column}_repair": result.repaired}
        row[f"{column}_original"] = result.original and result.original.encode(errors="replace").decode()


def _judge(row: Row) -> None:
    """Fill in `caption_flaw` from all of the clip's captions, also the withheld ones."""
    flaws = []
    for column in _CAPTION_COLUMNS:
        flaws.append(row.get(f"{column}_flaw"))
        if row.get(column) and not row.get(f"{column}_repair"):  # it has not been checked
            flaws.append(caption_flaws.flaw(row[column]))
    if any(flaws) or clip_caption(row):
        row["caption_flaw"] = worst(flaws)
    else:
        row["caption_flaw_error"] = "no_caption"

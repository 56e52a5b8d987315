"""Captions of the middle frame and of the whole clip, their merge, and their flaws; also fields and questions."""

import copy
from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from curation.scorers.base import BuiltIn
from curation.scorers.captions import caption_flaws
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import KEY_FRAMES, ClipInput, Context


def _caption(kind: str, doc: str, role: str = "", made_of: tuple[str, ...] = (), *more: pa.Field) -> Column:
    name = f"caption_{kind}"
    flaw = field(f"{name}_flaw", pa.string(), f"what is wrong with the {kind} caption; null if nothing")
    date = field(f"{name}_date", pa.string(), f"day on which a model wrote the {kind} caption (UTC)")
    doc_of_repair = f"the flaw that was removed from the {kind} caption, or `none`; null before 0.8"
    repair = field(f"{name}_repair", pa.string(), doc_of_repair)
    original = field(f"{name}_original", pa.string(), f"the model's answer, if the {kind} caption is a repair of it")
    beside = (flaw, date, repair, original, *more)
    return Column(name, "text", doc=doc, role=role or name, made_of=made_of, beside=beside)


_CAPTIONS = (
    _caption("spatial", "caption of the middle frame"),
    _caption("temporal", "caption of the whole clip"),
    _caption(
        "merged",
        "the captions of frame and clip in one",
        "caption_merge",
        ("caption_spatial", "caption_temporal"),
        field("merge_fallback", pa.string(), "why the merged caption is one of the two; null if it was merged"),
    ),
    _caption("short", "caption of the whole clip in one sentence"),
    _caption("long", "caption of the whole clip in a paragraph"),
)
ANY_CAPTION = tuple(column.name for column in _CAPTIONS)
ORIGINALS = tuple(f"{name}_original" for name in ANY_CAPTION)
"""Answers with their flaws, which no export has."""


class Captions(BuiltIn):
    stage = "captions"
    gpu_memory_gb = 2.0
    expensive = True
    frames = KEY_FRAMES  # whichever roles run, so that a caption does not depend on the others
    columns: Sequence[Column] = (
        *_CAPTIONS,
        Column(
            "caption_flaw",
            "label",
            doc="the captions' worst flaw that was not repaired",
            labels=caption_flaws.LABELS,
            made_of=ANY_CAPTION,
            words=Words("caption flaw", excluded="flawed caption"),
        ),
    )

    def asking(self, columns: Sequence[Column]) -> Captions:
        """The same scorer with the columns of fields and questions, which share the captions' reading of a clip."""
        scorer = copy.copy(self)
        scorer.columns = (*self.columns, *columns)
        return scorer

    def model(self, column: Column) -> str:
        return caption_flaws.NAME

    def setup(self, context: Context) -> None:
        from curation.scorers.captions.captioners import Captioners

        models = dict(context.models)
        asked = [each for each in self.columns if each.role in models and each.name not in ANY_CAPTION]
        by_column = {each.column: models.pop(str(each.role)) for each in asked}
        captioners = {role.removeprefix("caption_"): model for role, model in models.items()}
        self._captioners = Captioners(**captioners, asked=by_column, threads=context.threads)

    def prepare_input(self, clip: ClipInput) -> ClipInput:
        return self._captioners.with_frames(clip)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return self._captioners.captioned(clips)

    def take_usage(self) -> Mapping[str, float]:
        return self._captioners.take_usage()

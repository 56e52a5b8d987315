"""Text area and watermarks, from the text boxes of the first, middle and last frame."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation.scoring.built_in import BuiltIn
from curation.scoring.column import Column, field
from curation.scoring.scorer import KEY_FRAMES, ClipInput, Context

_BY = field(
    "text_area_by",
    pa.list_(pa.string()),
    "what measured each frame's text_area: the model, or the fast first pass where that found no text",
)


class Text(BuiltIn):
    stage = "text"
    frames = KEY_FRAMES
    gpu_memory_gb = 2.0
    columns = (
        Column(
            "text_area",
            "per_frame",
            "fraction of the frame",
            "area of the union of text boxes",
            "low",
            "any",
            role="text",
            beside=(_BY,),
        ),
        Column(
            "text_area.cropped",
            "per_frame",
            "fraction of the crop",
            "text_area inside the clean rectangle; rules read it with `crop: auto`",
            "low",
            "any",
            role="text",
            made_of=("crop_area",),
        ),
        Column(
            "watermark",
            "number",
            "fraction of the frame",
            "text that stays in place while the image changes",
            "low",
            role="text",
        ),
    )

    def _load(self, choice: Any, context: Context) -> Any:
        from curation.scorers.text.text_look import TextLook
        from curation.scorers.text.text_stage import TextStage
        from curation.weights.registry import load

        # With a GPU the first look, which runs on the CPU, would hold CRAFT up.
        look = TextLook() if choice.implementation.name == "craft" and context.device == "cpu" else None
        detector = load(replace(choice, batch=None), device=context.device, threads=context.threads)
        return TextStage(detector, batch=choice.batch or 12, look=look)

    def _needs_exact(self, choices: Mapping[str, Any]) -> bool:
        return bool(choices["text"].implementation.name != "fast")

    def setup(self, context: Context) -> None:
        self._text = context.models["text"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scoring.stages import _rows_after

        rows = _rows_after(self._text, clips)
        for row in rows:
            if row.get("text_area_cropped") is None:  # a clip without a clean rectangle is not cropped
                row |= {
                    "text_area_cropped": row.get("text_area"),
                    "text_area_cropped_error": row.get("text_area_error"),
                }
        return rows

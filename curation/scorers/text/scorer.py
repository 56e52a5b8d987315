"""Text area and watermarks, from the text boxes of the first, middle and last frame."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import ClipInput, Context, Frames

_THREADS_BESIDE_GPU = 4  # as many as prepare the inputs of a stage on a GPU
_BY = field(
    "text_area_by",
    pa.list_(pa.string()),
    "what measured each frame's text_area: the model, or the fast first pass where that found no text",
)


class Text(BuiltIn):
    stage = "text"
    frames = Frames(whole=True)  # one detection gives the text area with and without the crop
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
            words=Words("text", high="too much text", about="the fraction of the frame that text covers"),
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
            words=Words("text after cropping", high="too much text"),
        ),
        Column(
            "text_area.masked",
            "per_frame",
            "fraction of the image",
            "text_area inside the bars and outside the mask; rules read it for a clip that `overlays: mask` keeps",
            "low",
            "any",
            role="text",
            made_of=("overlay_area",),
            words=Words("text outside the mask", high="too much text"),
        ),
        Column(
            "watermark",
            "number",
            "fraction of the frame",
            "text that stays in place while the image changes",
            "low",
            role="text",
            words=Words("watermark", high="watermark"),
        ),
    )

    def load_role(self, choice: Any, context: Context) -> Any:
        from curation.scorers.text.finder import TextFinder
        from curation.scorers.text.text_look import TextLook
        from curation.weights.registry import load

        # With a GPU the first look, which runs on the CPU, would hold CRAFT up.
        is_craft, on_cpu = choice.implementation.name == "craft", context.device == "cpu"
        look = TextLook() if is_craft and on_cpu else None
        threads = _THREADS_BESIDE_GPU if is_craft and not on_cpu else 1
        detector = load(replace(choice, batch=None), device=context.device, threads=context.threads)
        return TextFinder(detector, batch=choice.batch or 12, look=look, threads=threads)

    def frames_with_models(self, choices: Mapping[str, Any]) -> Frames:
        return Frames(whole=True, exact=not choices["text"].implementation.name.startswith("fast"))

    def setup(self, context: Context) -> None:
        self._finder = context.models["text"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        results = self._finder.columns([list(clip.frames) for clip in clips], [clip.row for clip in clips])
        for columns in results:
            if isinstance(columns, dict):  # a clip without a clean rectangle is not cropped
                columns.setdefault("text_area_cropped", columns["text_area"])
                columns.setdefault("text_area_masked", columns["text_area"])
        return list(results)

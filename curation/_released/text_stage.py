"""The text scorer's measurements as a `Stage`."""

from collections.abc import Sequence

from curation.errors import CannotScore
from curation.scorers.text.finder import TextDetector, TextFinder
from curation.scorers.text.text_look import TextLook
from curation.scoring.finished_clip import FinishedClip


class TextStage:
    """Fills in `text_area`, `text_area_by` and `watermark`."""

    def __init__(self, detector: TextDetector, *, batch: int = 12, look: TextLook | None = None) -> None:
        self._finder = TextFinder(detector, batch=batch, look=look)
        self.models = {"text_area": detector.name, "watermark": detector.name}

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns of every clip."""
        results = self._finder.columns([clip.frames for clip in clips], [clip.row for clip in clips])
        for clip, result in zip(clips, results, strict=True):
            clip.row |= {f"{column}_model": model for column, model in self.models.items()}
            if isinstance(result, CannotScore):
                clip.row |= {f"{column}_error": result.reason for column in self.models}
            else:
                clip.row |= result

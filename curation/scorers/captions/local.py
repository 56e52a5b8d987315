"""Captions by a vision-language model in this process, with the prompts and provenance of the chat captioner."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from curation.errors import CannotScore
from curation.scorers.captions import prompts
from curation.scorers.captions.caption_flaws import Written
from curation.scorers.captions.chat import _MIN_SIDE_PX, Question
from curation.scoring.batching import Batches
from curation.weights.packaged import WeightsUnavailable

_PREAMBLE = re.compile(
    r"^(?:In the (?:video|image), |The (?:video|image|picture) (?:shows|depicts|features|captures|showcases) )(\w)"
)


def question(
    role: str, prompt: str | None = None, frames: int = 8, size: int = 448, tokens: int | None = None
) -> Question:
    """What is asked for a role. The other arguments are keys of `models.captioner`."""
    return Question(
        prompts.prompt(role, prompt),
        frames=1 if role == "caption_spatial" else frames,
        size_px=size,
        tokens=tokens or (256 if role == "caption_long" else 64),
    )


class LocalCaptioner:
    """One caption role of a model that all roles share.

    Args:
        weights: the model's folder.
        batch: clips per call.
        int8: quantize SmolVLM models on x86 CPUs.
        asked: the arguments of `question`.
    """

    def __init__(
        self,
        *,
        weights: Sequence[Path],
        name: str,
        device: str = "cpu",
        batch: int = 16,
        int8: bool = True,
        **asked: Any,
    ) -> None:
        from curation.scorers.captions._vlm import shared  # imports torch, which naming the model does not need

        self.name = name + self.name_ending(**asked)
        self._question = question(**asked)
        self.frame_count, self.frame_short_side_px = self._question.frames, self._question.size_px
        # First, middle and last frame come with the clip, and the middle one is encoded for the spatial caption anyway.
        self.takes = "key_frames" if self.frame_count == 3 else "frames"
        self.batch = batch
        self._model = shared(weights[0], device, int8)
        if self.frame_count > 1 and not self._model.follows_prompts:
            raise WeightsUnavailable(f"{weights[0]} has no chat template, so it can only write caption_spatial")
        self._batches = Batches(batch, self.name)

    @staticmethod
    def name_ending(int8: bool = True, **asked: Any) -> str:
        """A hash of prompt and settings. Precision is not in it, so a dataset can move between CPU and GPU."""
        return f"_{question(**asked).version}"

    def caption(self, shown: Sequence[Any]) -> list[Written | CannotScore]:
        """One caption for each item: an RGB frame, or the frames of a clip in order."""
        clips = [[each] if getattr(each, "ndim", 0) == 3 else list(each) for each in shown]
        usable = {k: frames for k, frames in enumerate(clips) if min(frames[0].shape[:2]) >= _MIN_SIDE_PX}
        written = dict(zip(usable, self._batches.map(self._write, list(usable.values())), strict=True))
        too_small = CannotScore("too_small", f"a caption needs {_MIN_SIDE_PX} px a side")
        return [written.get(k, too_small) for k in range(len(clips))]

    def forget(self) -> None:
        """Free the encoded frames, once all roles have captioned them."""
        self._model.forget()

    def _write(self, clips: Sequence[Any]) -> list[Written | CannotScore]:
        asked = self._question
        return [finished(*each) for each in self._model.describe(clips, asked.prompt, asked.size_px, asked.tokens)]


def finished(text: str, cut_off: bool) -> Written | CannotScore:
    """Small models ignore parts of a prompt: remove their usual preamble, and a sentence that ran out of tokens."""
    text = _PREAMBLE.sub(lambda found: found[1].upper(), " ".join(text.split()))
    if cut_off and (complete := re.match(r'.*\w{3}"?[.!?]"?(?= [A-Z]|$)', text)):
        text, cut_off = complete[0], False
    if not text:
        return CannotScore("empty_caption", "the model wrote nothing")
    return Written(text, cut_off, datetime.now(UTC).date().isoformat())

"""Captions by a vision-language model in this process, with the prompts and provenance of the chat captioner."""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar

from curation.errors import CannotScore
from curation.scorers.captions import _yes_no, prompts
from curation.scorers.captions._reasoning import without_reasoning
from curation.scorers.captions._unsure import without_guesses
from curation.scorers.captions.caption_flaws import Written
from curation.scorers.captions.chat import _MIN_SIDE_PX, Question
from curation.scoring.batching import Batches
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice

_T = TypeVar("_T")
_BATCH = 16
_WIDESCREEN = 16 / 9
_PROMPT_TOKENS = 150
_TOKEN_PX = 32  # the side of the square that Qwen3-VL makes one token of
_TOKEN_BYTES = 36 * 2 * 1024 * 2  # Qwen3-VL-8B, and assumed of unknown models: layers, keys and values, width, bfloat16
_SMALL_TOKEN_BYTES = 32 * 2 * 320 * 2  # the same of SmolVLM2-500M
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


def working_memory_gb(choice: Choice) -> float:
    """The keys and values that a batch of this role leaves on a GPU while it is captioned; counted, not measured."""
    options = {**choice.implementation.options, **choice.options}
    asked = question(**{key: value for key, value in options.items() if key not in ("int8", "min_probability")})
    frame_tokens = asked.size_px**2 * _WIDESCREEN / _TOKEN_PX**2
    tokens = asked.frames * frame_tokens + _PROMPT_TOKENS + asked.tokens
    is_small = choice.implementation.name.startswith("smolvlm2_500m")
    return (choice.batch or _BATCH) * tokens * (_SMALL_TOKEN_BYTES if is_small else _TOKEN_BYTES) / 1e9


class LocalCaptioner:
    """One caption role of a model that all roles share.

    Args:
        weights: the model's folder.
        batch: clips per call.
        int8: quantize SmolVLM models on x86 CPUs.
        min_probability: a caption ends before the phrase with its first content word that is less likely.
        asked: the arguments of `question`.
    """

    def __init__(
        self,
        *,
        weights: Sequence[Path],
        name: str,
        device: str = "cpu",
        batch: int = _BATCH,
        int8: bool = True,
        min_probability: float = 0.0,
        **asked: Any,
    ) -> None:
        from curation.scorers.captions._vlm import shared  # imports torch, which naming the model does not need

        self.name = name + self.name_ending(min_probability=min_probability, **asked)
        self._question = question(**asked)
        self.frame_count, self.frame_short_side_px = self._question.frames, self._question.size_px
        # First, middle and last frame come with the clip, and the middle one is encoded for the spatial caption anyway.
        self.takes = "key_frames" if self.frame_count == 3 else "frames"
        self.batch, self._min_probability = batch, min_probability
        self._model = shared(weights[0], device, int8)
        if self.frame_count > 1 and not self._model.follows_prompts:
            raise WeightsUnavailable(f"{weights[0]} has no chat template, so it can only write caption_spatial")
        self._batches = Batches(batch, self.name)

    @staticmethod
    def name_ending(int8: bool = True, min_probability: float = 0.0, **asked: Any) -> str:
        """A hash of prompt and settings. Precision is not in it, so a dataset can move between CPU and GPU."""
        version = question(**asked).version
        return f"_{version}_p{min_probability}" if min_probability else f"_{version}"

    def caption(self, shown: Sequence[Any]) -> list[Written | CannotScore]:
        """One caption for each item: an RGB frame, or the frames of a clip in order."""
        return self._for_each(self._write, shown)

    def probability_of_yes(self, shown: Sequence[Any]) -> list[float | CannotScore]:
        """The same for a prompt that is a yes-or-no question."""
        return self._for_each(self._answer, shown)

    def _answer(self, clips: Sequence[Any]) -> list[float | CannotScore]:
        tokens = self._model.first_tokens(clips, self._question.prompt, self._question.size_px, _yes_no.CANDIDATES)
        self.forget()
        return list(map(_yes_no.probability_of_yes, tokens))

    def _for_each(self, work: Callable[[Sequence[Any]], list[_T]], shown: Sequence[Any]) -> list[_T | CannotScore]:
        clips = [[each] if getattr(each, "ndim", 0) == 3 else list(each) for each in shown]
        usable = {k: frames for k, frames in enumerate(clips) if min(frames[0].shape[:2]) >= _MIN_SIDE_PX}
        written = dict(zip(usable, self._batches.map(work, list(usable.values())), strict=True))
        too_small = CannotScore("too_small", f"a caption needs {_MIN_SIDE_PX} px a side")
        return [written.get(k, too_small) for k in range(len(clips))]

    def forget(self) -> None:
        """Free the encoded frames, once all roles have captioned them."""
        self._model.forget()

    def _write(self, clips: Sequence[Any]) -> list[Written | CannotScore]:
        asked = self._question
        written = []
        for answer in self._model.describe(clips, asked.prompt, asked.size_px, asked.tokens):
            text = without_guesses(answer.text, answer.tokens, self._min_probability)
            written.append(finished(text, answer.cut_off and text == answer.text))
        return written


def finished(text: str, cut_off: bool) -> Written | CannotScore:
    """Small models ignore parts of a prompt: remove their usual preamble, and a sentence that ran out of tokens."""
    answer = without_reasoning(text)
    if answer is None or (cut_off and text.strip() and not answer):
        return CannotScore("only_reasoning", "the model's reasoning left no answer; raise models.captioner.tokens")
    text = _PREAMBLE.sub(lambda found: found[1].upper(), " ".join(answer.split()))
    if cut_off and (complete := re.match(r'.*\w{3}"?[.!?]"?(?= [A-Z]|$)', text)):
        text, cut_off = complete[0], False
    if not text:
        return CannotScore("empty_caption", "the model wrote nothing")
    return Written(text, cut_off, datetime.now(UTC).date().isoformat())

"""Captions by a vision-language model in this process, with the prompts and provenance of the chat captioner."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from curation.errors import CannotScore
from curation.scorers.captions import asking
from curation.scorers.captions.answers.check import Written, checked
from curation.scorers.captions.answers.retry import flaw_of, second_question
from curation.scorers.captions.asking import MIN_SIDE_PX, Question, Result, TimedFrames
from curation.scorers.captions.merge import content_words
from curation.scoring.batching import Batches
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice

if TYPE_CHECKING:
    from curation.scorers.captions._reading import Answer, Reading

_BATCH = 16  # on a CPU, and what a job reserves a GPU's memory for
_LARGEST_BATCH = 64
_USABLE = 0.9  # of a GPU's free memory, because the allocator fragments it
_SPARE = 0.5  # of the free memory beyond the reserved batch; the GPU's other models may not have taken theirs yet
_WIDESCREEN = 16 / 9
_PROMPT_TOKENS = 150
_TOKEN_PX = 32  # the side of the square that Qwen3-VL makes one token of
_CACHE_BYTES = 36 * 2 * 1024 * 2  # a token's layers, keys and values, width and bfloat16 in Qwen3-VL-8B
_PREFILL_BYTES = 200_000  # its activations while it is read, by tests/benchmarks/scores/model_memory.py
_SMALL_TOKEN_BYTES = 32 * 2 * 320 * 2  # SmolVLM2-500M, whose frames have a seventh of the tokens that are counted


def question(
    role: str, prompt: str | None = None, frames: int = 8, size: int = 448, tokens: int | None = None, **kind: Any
) -> Question:
    """What is asked for a role. The other arguments are keys of `models.captioner`, and keywords of `Question`."""
    asked = Question(
        asking.prompt(role, prompt),
        frames=1 if role == "caption_spatial" else frames,
        size_px=size,
        tokens=tokens or (256 if role == "caption_long" else 64),
        **kind,
    )
    return replace(asked, read_once=False) if asked.frames == 1 else asked


def working_memory_gb(choice: Choice) -> float:
    """What a batch of this role takes of a GPU besides the weights; counted, not measured."""
    options = {**choice.implementation.options, **choice.options}
    asked = question(**{key: value for key, value in options.items() if key != "int8"})
    name = choice.implementation.name
    return (choice.batch or _BATCH) * _clip_bytes(asked, name, takes_video="qwen" in name.lower()) / 1e9


def _clip_bytes(asked: Question, model: str, takes_video: bool) -> float:
    """A model that is not known counts as Qwen3-VL-8B."""
    images = math.ceil(asked.frames / 2) if asked.read_once and takes_video else asked.frames
    read = images * asked.size_px**2 * _WIDESCREEN / _TOKEN_PX**2 + _PROMPT_TOKENS
    if model.startswith("smolvlm2_500m"):
        return (read + asked.tokens) * _SMALL_TOKEN_BYTES
    return (read + asked.tokens) * _CACHE_BYTES + read * _PREFILL_BYTES


class LocalCaptioner:
    """One caption role of a model that all roles share.

    Args:
        weights: the model's folder.
        batch: clips per call; by default 16 on a CPU, and on a GPU as many as its free memory holds.
        int8: quantize SmolVLM models on x86 CPUs.
        min_probability: a caption ends before the phrase with its first content word that is less likely.
        asked: the arguments of `question`.

    Attributes:
        reading: equal for the roles whose questions `answer` can take together.
    """

    def __init__(
        self,
        *,
        weights: Sequence[Path],
        name: str,
        device: str = "cpu",
        batch: int | None = None,
        int8: bool = True,
        min_probability: float = 0.0,
        **asked: Any,
    ) -> None:
        from curation.scorers.captions._vlm import shared  # imports torch, which naming the model does not need

        self.name = name + self.name_ending(min_probability=min_probability, **asked)
        self.question = question(min_probability=min_probability, **asked)
        self.frame_count, self.frame_short_side_px = self.question.frames, self.question.size_px
        # First, middle and last frame come with the clip, and the middle one is encoded for the spatial caption anyway.
        self.takes = "key_frames" if self.frame_count == 3 else "frames"
        self._follows_memory = batch is None and device.startswith("cuda")
        self.batch = batch or (_LARGEST_BATCH if self._follows_memory else _BATCH)
        self._model = shared(weights[0], device, int8)
        if (self.frame_count > 1 or self.question.allowed) and not self._model.follows_prompts:
            raise WeightsUnavailable(f"{weights[0]} has no chat template, so it can only write caption_spatial")
        self._as_video = self.question.read_once and self._model.takes_video
        self.reading = id(self._model), self.frame_count, self.frame_short_side_px, self._as_video
        self._batches = Batches(self.batch, self.name)

    @staticmethod
    def name_ending(int8: bool = True, min_probability: float = 0.0, **asked: Any) -> str:
        """A hash of prompt and settings. Precision is not in it, so a dataset can move between CPU and GPU."""
        version = question(**asked).version
        return f"_{version}_p{min_probability}" if min_probability else f"_{version}"

    def caption(self, shown: Sequence[Any]) -> list[Written | CannotScore]:
        """One caption for each item: an RGB frame, or the frames of a clip in order."""
        return self._alone(shown, self.question)

    def probability_of_yes(self, shown: Sequence[Any]) -> list[float | CannotScore]:
        """The same for a prompt that is a yes-or-no question."""
        answers = self._alone(shown, replace(self.question, yes_or_no=True))
        self.forget()
        return answers

    def answer(self, shown: Sequence[Any], questions: Mapping[str, Question]) -> list[dict[str, Result]]:
        """For each item the result of each question, from one reading of its frames."""
        from curation.scorers.captions._reading import Reading

        def read(clips: Sequence[TimedFrames]) -> list[dict[str, Result]]:
            reading = Reading(self._model, clips, self.frame_short_side_px, self._as_video, len(questions))
            results = []
            for asked in questions.values():
                results.append(list(_results(reading, asked)))
            del reading  # its cache would take the memory of the second one
            for asked, found in zip(questions.values(), results, strict=True):
                if not asked.allowed:
                    self._ask_again(clips, asked, found)
            return [dict(zip(questions, of_clip, strict=True)) for of_clip in zip(*results, strict=True)]

        clips = [TimedFrames.of(each) for each in shown]
        if self._as_video:  # one frame too many would cost as much as two
            clips = [clip.at_most(self.frame_count) for clip in clips]
        usable = {k: frames for k, frames in enumerate(clips) if min(frames[0].shape[:2]) >= MIN_SIDE_PX}
        most = self._clips_that_fit(questions) if self._follows_memory else None
        found = dict(zip(usable, self._batches.map(read, list(usable.values()), most), strict=True))
        too_small: Result = CannotScore("too_small", f"a caption needs {MIN_SIDE_PX} px a side")
        return [found.get(k) or dict.fromkeys(questions, too_small) for k in range(len(clips))]

    def forget(self) -> None:
        """Free the encoded frames, once all roles have captioned them."""
        self._model.forget()

    def _ask_again(self, clips: Sequence[TimedFrames], asked: Question, results: list[Result]) -> None:
        """Replace each bad answer in `results` for which a second question gets a good one."""
        from curation.scorers.captions._reading import Reading

        flaws = list(map(flaw_of, results))
        for flaw in dict.fromkeys(filter(None, flaws)):
            places = [place for place, each in enumerate(flaws) if each == flaw]
            again = second_question(asked, flaw)
            shown = [clips[place] for place in places]
            reading = Reading(self._model, shown, self.frame_short_side_px, self._as_video, prompts=1)
            answers = reading.describe(again.prompt, again.tokens, may_repeat=flaw != "repeats")
            for place, answer in zip(places, answers, strict=True):
                caption = _caption(answer, asked)
                if not flaw_of(caption):
                    results[place] = caption

    def _alone(self, shown: Sequence[Any], asked: Question) -> list[Any]:
        return [results[""] for results in self.answer(shown, {"": asked})]

    def _clips_that_fit(self, questions: Mapping[str, Question]) -> int:
        import torch

        torch.cuda.empty_cache()  # what torch holds for the last batch is free too
        free_bytes, _ = torch.cuda.mem_get_info(self._model.model.device)
        clip_bytes = max(_clip_bytes(asked, self.name, self._as_video) for asked in questions.values())
        clips = _USABLE * free_bytes / clip_bytes
        return max(1, int(min(clips, _BATCH + _SPARE * (clips - _BATCH))))


def _results(reading: Reading, asked: Question) -> Sequence[Result]:
    if asked.values:
        return reading.choose(asked.prompt, asked.values)
    if asked.yes_or_no:
        return list(map(asking.probability_of_yes, reading.first_tokens(asked.prompt, asking.CANDIDATES)))
    return [_caption(answer, asked) for answer in reading.describe(asked.prompt, asked.tokens)]


def _caption(answer: Answer, asked: Question) -> Written | CannotScore:
    text = without_guesses(answer.text, answer.tokens, asked.min_probability)
    caption = finished(text, answer.cut_off and text == answer.text, asked.prompt)
    if isinstance(caption, Written) and text != answer.text:
        return replace(caption, original=answer.text)
    return caption


def finished(text: str, cut_off: bool, prompt: str = "") -> Written | CannotScore:
    """Return the caption in what a model wrote."""
    return checked(text, prompt, cut_off=cut_off)


# ----------------------------------------------------------------------------------------------------------------------
# Ends a caption before the phrase in which the model began to guess, going by the probabilities of its tokens.
#
# A small model invents most in the details that it adds last: "A woman sits in a car, with a man in the background."

_PHRASE = re.compile(
    r"(?<=\w\w[.!?]) |,? (?=(?:with|in|on|near|against|while|under|behind|inside|next to|surrounded by) )"
    r"|,? (?=(?:filled|covered|lined|topped|adorned|decorated|dressed|placed|positioned|set) (?:with|in|on|against) )"
    r"|, (?=(?:and|which|possibly|likely|\w+ing) )"
)
"""Where a sentence or a phrase begins."""
_NEEDS_MORE = re.compile(
    r"\b(?:\w{3,}ed|\w+ly|being|set|lit|laden|clad|made|worn|rich|close|appears?|seems?"
    r"|strewn|hidden|overgrown|shown|seen|drawn|written|taken|held|hung|stuck|built|caught|\w+ed high"
    r"|(?:interact|lean|focus|engag|participat|rest|ly|li)(?:e?s|ing))$"
    r"|\b(?:puts?|putting|places|placing)\b(?:(?! (?:in|on|into|onto) ).)*$"
)
"""Endings that leave a sentence incomplete, as in "A container filled" or "A woman puts a cup"."""
_LEAST_WORDS = 3


def without_guesses(text: str, tokens: Sequence[tuple[str, float]], least: float) -> str:
    """`text`, which is `tokens` joined, up to the phrase with the first content word below this probability.

    A guess about the subject cannot be removed, so what follows its phrase is.
    """
    guess = _first_guess(text, tokens, least)
    if guess is None:
        return text
    ends = [found.start() for found in _PHRASE.finditer(text) if _stands_alone(text[: found.start()])]
    before = [end for end in ends if end < guess]
    end = before[-1] if before else next(iter(ends), None)
    if end is None:
        return text
    return text[:end] if text[end - 1] in ".!?" else f"{text[:end]}."


def _first_guess(text: str, tokens: Sequence[tuple[str, float]], least: float) -> int | None:
    """Where that word begins."""
    by_character = [probability for token, probability in tokens for _ in token]
    for word in re.finditer(r"\w+", text):
        if content_words(word[0]) and min(by_character[word.start() : word.end()], default=1) < least:
            return word.start()
    return None


def _stands_alone(start: str) -> bool:
    words = start.split()
    return len(words) >= _LEAST_WORDS and bool(content_words(words[-1])) and not _NEEDS_MORE.search(start)

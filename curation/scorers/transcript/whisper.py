"""Whisper (Radford et al. 2022) through transformers. Word times come from its cross-attention."""

import zlib
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.speech.silero import RATE
from curation.scorers.transcript.writing import WORD, Writing, are_close, script_of
from curation.weights.packaged import WeightsUnavailable

_TOKENS_PER_S = 60  # ends a loop early; synthesized Telugu takes up to 31, and Malayalam 44
_MOST_TOKENS = 440  # the decoder holds 448
_PAUSE_SAMPLES = RATE // 10
_SCRIPT_ATTEMPTS = 2  # kept from Urdu's letters, it may write Hindi in Latin ones
_PROMPTS = {"Simplified": "以下是普通话的句子。", "Traditional": "以下是普通話的句子。"}  # "Mandarin follows."
_LEAST_LENGTH = 0.5  # of the first text; kept from its script, Whisper may give up after a word
_SURE_FROM = {2.0: 0.99, 5.0: 0.9}
"""From so many seconds of audio, the probability of a language that outweighs the rest of the video. Set by judgment:
Whisper base has given a wrong language 0.98 for 3.6 s of synthesized speech."""
_LOOPING_RATIO = 2.4  # text that compresses better repeats itself (the paper, section 4.5)


class Heard(NamedTuple):
    """`words`: each with its start and end in seconds."""

    text: str
    language: str
    words: list[tuple[str, float, float]]


class _Decoded(NamedTuple):
    """`is_complete`: the model has ended the text, not the limit of tokens."""

    text: str
    words: list[tuple[str, float, float]]
    is_complete: bool


class Whisper:
    """Any model in the format of `WhisperForConditionalGeneration`."""

    def __init__(self, *, weights: Sequence[Path], name: str = "whisper", device: str = "cpu") -> None:
        from transformers import AutoConfig, WhisperForConditionalGeneration, WhisperProcessor
        from transformers.utils import logging

        logging.disable_progress_bar()
        logging.set_verbosity_error()  # it warns on every call of settings in the published generation_config.json
        self.name, (folder,) = name, weights
        try:
            kind = AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False).model_type
            if kind != "whisper":
                raise ValueError(f"its model_type is {kind}")
            self._processor = WhisperProcessor.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
            model = WhisperForConditionalGeneration.from_pretrained(folder, local_files_only=True)
        except (OSError, ValueError) as error:
            problem = str(error).splitlines()[0]
            raise WeightsUnavailable(f"{folder} is not a Whisper in the format of transformers: {problem}") from error
        self._model = model.float().eval().requires_grad_(False).to(device)
        config, generation = model.config, model.generation_config
        if not getattr(generation, "alignment_heads", None):  # of a fine-tuned model: OpenAI's default
            layers, heads = config.decoder_layers, config.decoder_attention_heads
            generation.alignment_heads = [
                [layer, head] for layer in range(layers // 2, layers) for head in range(heads)
            ]
        multilingual = getattr(generation, "is_multilingual", False)
        languages = generation.lang_to_id if multilingual else {}
        self._language_tokens = {name.strip("<|>"): token for name, token in languages.items()}

    def transcribe(self, samples: NDArray[np.float32], video: Writing | None = None) -> Heard:
        """Up to 30 s of mono samples at 16 kHz. Raises CannotScore: `unintelligible`.

        `video`: how the rest of the video is written. The text follows it, unless it is clearly another language.
        """
        encoded = self._encoded(samples)
        probabilities = self._language_probabilities(encoded)
        if video and _follows_video(probabilities, video.language, len(samples) / RATE):
            with suppress(CannotScore):  # a text in another language is better than none
                return self._in_parts(samples, encoded, video)
        return self._in_parts(samples, encoded, Writing(max(probabilities, key=probabilities.__getitem__)))

    def _in_parts(self, samples: NDArray[np.float32], encoded: dict[str, Any], writing: Writing) -> Heard:
        """Halves, in the language of the whole, if the text is longer than the decoder holds."""
        most_tokens = min(_MOST_TOKENS, round(_TOKENS_PER_S * (1 + len(samples) / RATE)))
        if (heard := self._heard(encoded | {"max_new_tokens": most_tokens}, writing)) is not None:
            return heard
        if most_tokens < _MOST_TOKENS:
            raise CannotScore("unintelligible", "Whisper writes more than anybody can say")
        pause = _pause_near_middle(samples)
        first, second = (self._in_parts(half, self._encoded(half), writing) for half in np.split(samples, [pause]))
        later = [(word, start_s + pause / RATE, end_s + pause / RATE) for word, start_s, end_s in second.words]
        return Heard(f"{first.text} {second.text}".strip(), writing.language, first.words + later)

    def _encoded(self, samples: NDArray[np.float32]) -> dict[str, Any]:
        """The arguments of `generate` that describe the audio."""
        given = self._processor(samples, sampling_rate=RATE, return_attention_mask=True, return_tensors="pt")
        given = given.to(self._model.device)
        self._model.set_attn_implementation("sdpa")  # `generate` switches to a slower one, which only the decoder needs
        outputs = self._model.get_encoder()(given.input_features)
        return {"encoder_outputs": outputs, "attention_mask": given.attention_mask}

    def _language_probabilities(self, encoded: dict[str, Any]) -> dict[str, float]:
        import torch

        if not self._language_tokens:
            return {"en": 1.0}
        start = torch.tensor([[self._model.generation_config.decoder_start_token_id]], device=self._model.device)
        logits = self._model(encoder_outputs=encoded["encoder_outputs"], decoder_input_ids=start).logits[0, -1]
        probabilities = logits[list(self._language_tokens.values())].softmax(0).tolist()
        return dict(zip(self._language_tokens, probabilities, strict=True))

    def _heard(self, options: dict[str, Any], writing: Writing) -> Heard | None:
        """None if the text was cut off at the limit of tokens."""
        if self._language_tokens:
            options = options | {"language": f"<|{writing.language}|>", "task": "transcribe"}
        decoded = self._without_loops(options)
        if Writing.of(decoded.text, writing.language).differs_from(writing):
            attempts = self._attempts_at_script(options, writing, decoded.text)
            decoded = next((each for each in attempts if _can_replace(each, decoded, writing)), decoded)
        return Heard(decoded.text, writing.language, decoded.words) if decoded.is_complete else None

    def _attempts_at_script(self, options: dict[str, Any], writing: Writing, text: str) -> Iterator[_Decoded]:
        """Chinese follows a prompt. Otherwise, each attempt is kept from the scripts that came before it."""
        if writing.script in _PROMPTS:
            prompt = self._processor.get_prompt_ids(_PROMPTS[writing.script], "pt").to(self._model.device)
            most_tokens = min(options["max_new_tokens"], _MOST_TOKENS - len(prompt))
            yield self._decoded(options | {"prompt_ids": prompt, "max_new_tokens": most_tokens})
            return
        suppressed = list(self._model.generation_config.suppress_tokens or ())
        for _ in range(_SCRIPT_ATTEMPTS):
            written = Writing.of(text, writing.language)
            if not written.differs_from(writing):
                return
            suppressed += self._tokens_in(written)
            decoded = self._decoded(options | {"suppress_tokens": suppressed})
            yield decoded
            text = decoded.text

    def _tokens_in(self, writing: Writing) -> list[int]:
        """The tokens with a letter of its script."""
        return [
            token
            for token, text in enumerate(self._vocabulary)
            if any(script_of(character, writing.language) == writing.script for character in text)
        ]

    @cached_property
    def _vocabulary(self) -> list[str]:
        tokenizer = self._processor.tokenizer
        return [tokenizer.decode([token]) for token in range(tokenizer.eos_token_id)]

    def _without_loops(self, options: dict[str, Any]) -> _Decoded:
        for against_loops in ({}, {"no_repeat_ngram_size": 4}):
            decoded = self._decoded(options | against_loops)
            if not _repeats_itself(decoded.text):
                return decoded
        raise CannotScore("unintelligible", "Whisper repeats itself")

    def _decoded(self, options: dict[str, Any]) -> _Decoded:
        tokenizer = self._processor.tokenizer
        made = self._model.generate(
            **options, return_timestamps=False, return_token_timestamps=True, force_unique_generate_call=True
        )
        tokens = made["sequences"][0].tolist()
        ends_s = made["token_timestamps"][0].tolist()
        after_prompt = range(len(options.get("prompt_ids", ())), len(tokens))
        # The tokens from `eos_token_id` on are special ones, such as the language.
        places = [place for place in after_prompt if tokens[place] < tokenizer.eos_token_id]
        text_tokens = [tokens[place] for place in places]
        # A character can take several tokens, so each is decoded with all before it.
        prefixes = [tokenizer.decode(text_tokens[: k + 1]).replace("\ufffd", "") for k in range(len(text_tokens))]
        text = prefixes[-1] if prefixes else ""
        lengths = [len(prefix) for prefix in prefixes]
        words = []
        for word in WORD.finditer(text):
            first = places[bisect_right(lengths, word.start())]
            last = places[bisect_right(lengths, word.end() - 1)]
            start_s = ends_s[first - 1] if first > places[0] else 0.0  # a token starts where the one before it ends
            words.append((word.group(), start_s, ends_s[last]))
        return _Decoded(text.strip(), words, is_complete=tokens[-1] == tokenizer.eos_token_id)


def _follows_video(probabilities: dict[str, float], language: str, speech_s: float) -> bool:
    """Told a language that is not spoken, Whisper translates. So a clip that clearly has another one keeps it."""
    own = max(probabilities, key=probabilities.__getitem__)
    is_sure = any(speech_s >= least_s and probabilities[own] >= least for least_s, least in _SURE_FROM.items())
    return language in probabilities and (own == language or are_close(own, language) or not is_sure)


def _can_replace(attempt: _Decoded, first: _Decoded, writing: Writing) -> bool:
    """Whether an attempt is in the wanted script, and has not lost what was said."""
    is_whole = attempt.is_complete and len(attempt.text) >= _LEAST_LENGTH * len(first.text)
    return is_whole and Writing.of(attempt.text, writing.language) == writing and not _repeats_itself(attempt.text)


def _repeats_itself(text: str) -> bool:
    """Each character counts as one byte: in UTF-8, any text in a script of three bytes a character compresses well."""
    numbers = {character: number % 256 for number, character in enumerate(dict.fromkeys(text))}
    return len(text) > _LOOPING_RATIO * len(zlib.compress(bytes(numbers[character] for character in text)))


def _pause_near_middle(samples: NDArray[np.float32]) -> int:
    """The number of a sample in the quietest moment of the middle third."""
    starts = range(len(samples) // 3, 2 * len(samples) // 3, _PAUSE_SAMPLES)
    quietest = min(starts, key=lambda start: float(np.abs(samples[start : start + _PAUSE_SAMPLES]).sum()))
    return quietest + _PAUSE_SAMPLES // 2

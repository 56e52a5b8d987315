"""Whisper (Radford et al. 2022) through transformers. Word times come from its cross-attention."""

import zlib
from bisect import bisect_right
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.speech.silero import RATE
from curation.scorers.transcript.words import WORD
from curation.weights.compat import ensure_torchvision
from curation.weights.packaged import WeightsUnavailable

_TOKENS_PER_S = 60  # ends a loop early; scripts such as Telugu take up to three tokens a character
_MOST_TOKENS = 440  # the decoder holds 448
_PAUSE_SAMPLES = RATE // 10
_LOOPING_RATIO = 2.4  # text that compresses better repeats itself (the paper, section 4.5)


class Heard(NamedTuple):
    """`words`: each with its start and end in seconds."""

    text: str
    language: str
    words: list[tuple[str, float, float]]


class Whisper:
    """Any model in the format of `WhisperForConditionalGeneration`."""

    def __init__(self, *, weights: Sequence[Path], name: str = "whisper", device: str = "cpu") -> None:
        ensure_torchvision()
        from transformers import AutoConfig, WhisperForConditionalGeneration, WhisperProcessor
        from transformers.utils import logging

        logging.disable_progress_bar()
        logging.set_verbosity_error()  # it warns on every call of settings in the published generation_config.json
        self.name, (folder,) = name, weights
        try:
            if (kind := AutoConfig.from_pretrained(folder, local_files_only=True).model_type) != "whisper":
                raise ValueError(f"its model_type is {kind}")
            self._processor = WhisperProcessor.from_pretrained(folder, local_files_only=True)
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
        self._languages = {number: token for token, number in generation.lang_to_id.items()} if multilingual else {}

    def transcribe(self, samples: NDArray[np.float32]) -> Heard:
        """Up to 30 s of mono samples at 16 kHz. Raises CannotScore: `unintelligible`."""
        if (heard := self._heard(samples)) is not None:
            return heard
        if _most_tokens(samples) < _MOST_TOKENS:
            raise CannotScore("unintelligible", "Whisper writes more than anybody can say")
        pause = _pause_near_middle(samples)  # the text is longer than the decoder holds
        first, second = self.transcribe(samples[:pause]), self.transcribe(samples[pause:])
        later = [(word, start_s + pause / RATE, end_s + pause / RATE) for word, start_s, end_s in second.words]
        language = max(first, second, key=lambda each: len(each.words)).language
        return Heard(f"{first.text} {second.text}".strip(), language, first.words + later)

    def _heard(self, samples: NDArray[np.float32]) -> Heard | None:
        """None if the text was cut off at the limit of tokens."""
        import torch

        given = self._processor(samples, sampling_rate=RATE, return_attention_mask=True, return_tensors="pt")
        given, model = given.to(self._model.device), self._model
        with torch.inference_mode():
            model.set_attn_implementation("sdpa")  # `generate` switches to a slower kind, which only the decoder needs
            options: dict[str, Any] = {"encoder_outputs": model.get_encoder()(given.input_features)}
            if self._languages:
                options |= {"language": self._languages[int(model.detect_language(**options))], "task": "transcribe"}
            options["attention_mask"] = given.attention_mask
            options["max_new_tokens"] = _most_tokens(samples)
            for against_loops in ({}, {"no_repeat_ngram_size": 4}):
                text, words, is_complete = self._decoded(options | against_loops)
                if not _repeats_itself(text):
                    return Heard(text, options.get("language", "en").strip("<|>"), words) if is_complete else None
        raise CannotScore("unintelligible", "Whisper repeats itself")

    def _decoded(self, options: dict[str, Any]) -> tuple[str, list[tuple[str, float, float]], bool]:
        """The text, its words, and whether the model ended it."""
        tokenizer = self._processor.tokenizer
        made = self._model.generate(
            **options, return_timestamps=False, return_token_timestamps=True, force_unique_generate_call=True
        )
        tokens, ends_s = made["sequences"][0].tolist(), made["token_timestamps"][0].tolist()
        places = [place for place, token in enumerate(tokens) if token < tokenizer.eos_token_id]  # the others are marks
        # A character can take several tokens, so each is decoded with all before it.
        texts = [tokenizer.decode([tokens[place] for place in places[: k + 1]]) for k in range(len(places))]
        texts = [text.replace("\ufffd", "") for text in texts]
        lengths, words = list(map(len, texts)), []
        for word in WORD.finditer(texts[-1] if texts else ""):
            first, last = (places[bisect_right(lengths, at)] for at in (word.start(), word.end() - 1))
            words.append((word[0], ends_s[first - 1] if first > places[0] else 0.0, ends_s[last]))
        return texts[-1].strip() if texts else "", words, len(places) < options["max_new_tokens"]


def _most_tokens(samples: NDArray[np.float32]) -> int:
    return min(_MOST_TOKENS, round(_TOKENS_PER_S * (1 + len(samples) / RATE)))


def _repeats_itself(text: str) -> bool:
    """Each character counts as one byte: in UTF-8, any text in a script of three bytes a character compresses well."""
    numbers = {character: number % 256 for number, character in enumerate(dict.fromkeys(text))}
    return len(text) > _LOOPING_RATIO * len(zlib.compress(bytes(numbers[character] for character in text)))


def _pause_near_middle(samples: NDArray[np.float32]) -> int:
    """The number of a sample in the quietest moment of the middle third."""
    starts = range(len(samples) // 3, 2 * len(samples) // 3, _PAUSE_SAMPLES)
    quietest = min(starts, key=lambda start: float(np.abs(samples[start : start + _PAUSE_SAMPLES]).sum()))
    return quietest + _PAUSE_SAMPLES // 2

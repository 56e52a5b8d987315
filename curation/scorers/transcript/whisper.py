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

_TOKENS_PER_S, _MOST_TOKENS = 20, 440  # ends a loop early; the decoder holds 448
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
        import torch

        given = self._processor(samples, sampling_rate=RATE, return_attention_mask=True, return_tensors="pt")
        given, model = given.to(self._model.device), self._model
        with torch.inference_mode():
            model.set_attn_implementation("sdpa")  # `generate` switches to a slower kind, which only the decoder needs
            options: dict[str, Any] = {"encoder_outputs": model.get_encoder()(given.input_features)}
            if self._languages:
                options |= {"language": self._languages[int(model.detect_language(**options))], "task": "transcribe"}
            options["attention_mask"] = given.attention_mask
            options["max_new_tokens"] = min(_MOST_TOKENS, round(_TOKENS_PER_S * (1 + len(samples) / RATE)))
            for against_loops in ({}, {"no_repeat_ngram_size": 4}):
                text, words = self._decoded(options | against_loops)
                if len(text.encode()) <= _LOOPING_RATIO * len(zlib.compress(text.encode())):
                    return Heard(text, options.get("language", "en").strip("<|>"), words)
        raise CannotScore("unintelligible", "Whisper repeats itself")

    def _decoded(self, options: dict[str, Any]) -> tuple[str, list[tuple[str, float, float]]]:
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
        return texts[-1].strip() if texts else "", words

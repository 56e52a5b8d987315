"""The tokens of captions, from a text encoder that is on the device only while it must be.

UMT5-XXL has 11 GB in bfloat16, which a step needs for its activations. So its weights are mapped from their files,
and the device gets a copy for as long as there is something to encode. A run encodes all captions before it trains.
"""

import hashlib
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

from curation.plural import agreeing, plural
from model.families.wan._files import read_text_encoder
from model.training.reports.metrics import with_progress
from model.training.stage_data.caption_cache import CaptionCache, ClipText

log = logging.getLogger("clipmill.train")
TOKENS = 512
"""The transformer always reads so many; those behind a caption's end are zero."""
_RECENT = 1024  # captions that stay in memory; one of 100 tokens has 0.8 MB in bfloat16
_HASHED = 256  # numbers of each weight that tell one encoder from another


class Prompts:
    """`prompts(captions, device, dtype)` returns (B, TOKENS, D).

    Args:
        folder: from which the encoder can be read again, so that it can leave memory.
    """

    def __init__(self, tokenizer: Any, encoder: Any, folder: Path | None = None) -> None:
        self.tokenizer, self._folder = tokenizer, folder
        self._encoder = encoder.requires_grad_(False).eval()
        self.parameter_count = sum(p.numel() for p in encoder.parameters())
        self.stored_bytes = sum(p.nbytes for p in encoder.parameters())
        self.token_width: int = encoder.config.d_model
        self._recent: dict[tuple[str, torch.dtype], Tensor] = {}
        self._cache: CaptionCache | None = None
        self._kept_weights: dict[str, Tensor] | None = None
        self._identity = ""

    @property
    def encoder(self) -> Any:
        """Return the text encoder, on the host."""
        if self._encoder is None:
            assert self._folder is not None
            self._encoder = read_text_encoder(self._folder).requires_grad_(False).eval()
        return self._encoder

    def __call__(self, captions: list[str], device: torch.device, dtype: torch.dtype) -> Tensor:
        found = self.encode(captions, device, dtype)
        return torch.stack([F.pad(tokens.to(device), (0, 0, 0, TOKENS - len(tokens))) for tokens in found])

    def encode(self, captions: Sequence[str], device: torch.device, dtype: torch.dtype) -> list[Tensor]:
        """Return each caption's own tokens, on the host. The most recent ones are remembered."""
        weights, found = self._kept_weights, []
        for caption in captions:
            tokens = self._known(caption, dtype)
            if tokens is None:
                weights = weights or self._weights_on(device, dtype)
                tokens = self._encode(caption, weights, device)
            self._remember(caption, dtype, tokens)
            found.append(tokens)
        return found

    def store(self, texts: Sequence[ClipText], cache: CaptionCache, device: torch.device, dtype: torch.dtype) -> None:
        """Encode those texts that the cache lacks, read from it from now on, and let the encoder go."""
        self._cache, self._kept_weights = cache, None
        self._identity = self._identity or self._hash_weights()
        by_digest = {self._digest(each.text, dtype): each for each in texts}
        if cut := sum(bool(self.split(each.text)[1]) for each in by_digest.values()):
            have = f"{plural(cut, 'caption')} {agreeing(cut, 'have')}"
            log.warning("%s more than %d tokens, and the model does not read the rest", have, TOKENS)
        missing = [(digest, each) for digest, each in by_digest.items() if digest not in cache]
        if missing:
            log.info("this rank encodes %s", plural(len(missing), "caption"))
            weights = self._weights_on(device, dtype)
            for digest, (clip, text) in with_progress(missing, len(missing), "captions"):
                cache.write(clip, digest, self._encode(text, weights, device))
        if self._folder is not None and self._folder.is_dir():  # a model from a store was read from a temporary copy
            self._encoder = None

    def split(self, caption: str) -> tuple[str, str]:
        """Return the part of a caption that is read, and the part that is cut off."""
        from diffusers.pipelines.wan.pipeline_wan import prompt_clean

        if len(caption) < TOKENS // 2:  # no character makes more than a token and a space
            return caption, ""
        text = prompt_clean(caption)
        places = self.tokenizer(text, add_special_tokens=False, return_offsets_mapping=True).offset_mapping
        if len(places) < TOKENS:  # one is the end token
            return caption, ""
        return text[: places[TOKENS - 1][0]], text[places[TOKENS - 1][0] :]

    def keep_on(self, device: torch.device, dtype: torch.dtype) -> None:
        """Keep the encoder on the device, for more captions than can be stored."""
        self._cache = None
        self._kept_weights = self._kept_weights or self._weights_on(device, dtype)

    def _known(self, caption: str, dtype: torch.dtype) -> Tensor | None:
        tokens = self._recent.get((caption, dtype))
        if tokens is None and self._cache is not None:
            tokens = self._cache.read(self._digest(caption, dtype))
        return tokens

    def _remember(self, caption: str, dtype: torch.dtype, tokens: Tensor) -> None:
        self._recent[caption, dtype] = tokens
        if len(self._recent) > _RECENT:
            del self._recent[next(iter(self._recent))]

    def _weights_on(self, device: torch.device, dtype: torch.dtype) -> dict[str, Tensor]:
        """Copy first and convert then: in one call, torch would convert on one thread of the host."""
        return {name: weight.to(device).to(dtype) for name, weight in self.encoder.named_parameters()}

    def _digest(self, text: str, dtype: torch.dtype) -> str:
        return hashlib.sha256(f"{self._identity} {dtype} {text}".encode(errors="replace")).hexdigest()[:32]

    def _hash_weights(self) -> str:
        digest = hashlib.sha256(str(len(self.tokenizer)).encode())
        for weight in self.encoder.parameters():
            digest.update(weight.flatten()[:_HASHED].float().numpy().tobytes())
        return digest.hexdigest()

    @torch.no_grad()
    def _encode(self, caption: str, weights: dict[str, Tensor], device: torch.device) -> Tensor:
        """Each caption is encoded alone, so its bits depend neither on its batch nor on the cache."""
        from diffusers.pipelines.wan.pipeline_wan import prompt_clean

        ids = self.tokenizer(prompt_clean(caption), max_length=TOKENS, truncation=True, return_tensors="pt").input_ids
        if not ids.numel():  # a tokenizer may append no end token to the empty text
            return torch.zeros(0, self.token_width, dtype=next(iter(weights.values())).dtype)
        return torch.func.functional_call(self.encoder, weights, (ids.to(device),)).last_hidden_state[0].cpu()

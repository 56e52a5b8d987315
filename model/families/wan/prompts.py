"""The tokens of captions, from a text encoder that lives on the host.

UMT5-XXL has 11 GB in bfloat16, which a step needs for its activations. So its weights stay where they are mapped from
their files, which the ranks of a node share. For a caption that is new, the device gets a copy until that is encoded.
"""

from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

TOKENS = 512
"""The transformer always reads so many; those behind a caption's end are zero."""
_CACHED = 2048  # captions; one of 100 tokens has 0.8 MB in bfloat16


class Prompts:
    """`prompts(captions, device, dtype)` returns (B, TOKENS, D)."""

    def __init__(self, tokenizer: Any, encoder: Any) -> None:
        self.tokenizer, self.encoder = tokenizer, encoder.requires_grad_(False).eval()
        self._known: dict[tuple[str, torch.dtype], Tensor] = {}

    def __call__(self, captions: list[str], device: torch.device, dtype: torch.dtype) -> Tensor:
        if new := [caption for caption in dict.fromkeys(captions) if (caption, dtype) not in self._known]:
            weights = {name: weight.to(device, dtype) for name, weight in self.encoder.named_parameters()}
            self._known |= {(caption, dtype): self._encode(caption, weights, device) for caption in new}
        found = [self._known[caption, dtype].to(device) for caption in captions]
        while len(self._known) > _CACHED:
            del self._known[next(iter(self._known))]
        return torch.stack([F.pad(tokens, (0, 0, 0, TOKENS - len(tokens))) for tokens in found])

    @torch.no_grad()
    def _encode(self, caption: str, weights: dict[str, Tensor], device: torch.device) -> Tensor:
        """Each caption is encoded alone, so its bits depend neither on its batch nor on the cache."""
        from diffusers.pipelines.wan.pipeline_wan import prompt_clean

        ids = self.tokenizer(prompt_clean(caption), max_length=TOKENS, truncation=True, return_tensors="pt").input_ids
        return torch.func.functional_call(self.encoder, weights, (ids.to(device),)).last_hidden_state[0].cpu()

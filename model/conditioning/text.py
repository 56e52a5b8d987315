"""Prompts as cross-attention tokens: OpenCLIP ViT-H's text tower up to its penultimate layer, 77 x 1024 (as SD 2.1).

The last of 24 blocks is skipped and the final layer norm applied. Two containers: open_clip's own, and transformers'
CLIPTextModel in SD 2.1's diffusers layout, whose 23 layers already leave the last one out. One tokenizer serves both
(open_clip's; it comes with the package and pads with 0, as SD 2.1's does).
"""

import hashlib
import re
import sys
import warnings
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Protocol

import torch
from torch import Tensor, nn

from model._device import to_device


class TextEncoder(Protocol):
    """A text encoder: `dim` is the width D of a token, `kind` the name in clipmill.json."""

    kind: str
    dim: int

    def __call__(self, prompts: Sequence[str]) -> Tensor:
        """N prompts -> (N, S, D)."""
        ...


def tokenize(prompts: Sequence[str], context_length: int = 77) -> Tensor:
    """CLIP's byte-pair tokens, (N, context_length) int64; longer prompts are cut."""
    tokens: Tensor = _tokenizer(context_length)(list(prompts))
    return tokens


def warn_of_cut_prompts(prompts: Sequence[str], context_length: int = 77) -> None:
    """A UserWarning for each prompt that is too long for `tokenize`, with the words that are not read."""
    for prompt in prompts:
        if cut := split_prompt(prompt, context_length)[1]:
            warnings.warn(f"the prompt is too long; this is ignored: {cut!r}", stacklevel=3)


def split_prompt(prompt: str, context_length: int = 77) -> tuple[str, str]:
    """The part of a prompt that `tokenize` reads, and the part that it cuts off."""
    room = context_length - 2  # two mark the start and the end
    if len(prompt.encode(errors="replace")) <= room:  # a token has at least one byte
        return prompt, ""
    tokenizer = _tokenizer(context_length)
    tokens = tokenizer.encode(prompt)
    if len(tokens) <= room:
        return prompt, ""
    return tokenizer.decode(tokens[:room]).strip(), tokenizer.decode(tokens[room:]).strip()


@lru_cache
def _tokenizer(context_length: int) -> Any:
    """Made once: it unpacks and sorts its vocabulary, 0.2 s."""
    from open_clip.tokenizer import SimpleTokenizer

    return SimpleTokenizer(context_length=context_length)


class OpenClipTextEncoder(nn.Module):
    """The text tower of an open_clip model: its penultimate layer, after the final layer norm."""

    kind = "open_clip"

    def __init__(self, clip: nn.Module, config: dict[str, Any] | None = None) -> None:
        super().__init__()
        source: Any = clip
        self.config = config  # open_clip's model configuration, needed only to write it out
        self.token_embedding = source.token_embedding
        self.positional_embedding = source.positional_embedding
        self.transformer = source.transformer
        self.ln_final = source.ln_final
        self.register_buffer("attn_mask", source.attn_mask, persistent=False)
        self.context_length = int(source.context_length)
        self.dim = int(self.positional_embedding.shape[1])

    @torch.no_grad()
    def forward(self, prompts: Sequence[str]) -> Tensor:
        """N prompts -> (N, 77, D)."""
        weight = self.positional_embedding
        tokens = to_device(tokenize(prompts, self.context_length), weight.device)
        x = self.token_embedding(tokens).to(weight.dtype) + weight
        batch_first = getattr(self.transformer, "batch_first", True)
        x = x if batch_first else x.transpose(0, 1)
        mask: Any = self.attn_mask
        for block in self.transformer.resblocks[:-1]:
            x = block(x, attn_mask=mask.to(x.dtype))
        x = x if batch_first else x.transpose(0, 1)
        normalised: Tensor = self.ln_final(x)
        return normalised


class WordsTextEncoder(nn.Module):
    """One token for a prompt: the sum of a fixed pseudo-random vector for each word. It has no weights.

    It knows neither the meaning nor the order of words, so it suits captions of a few words from a small vocabulary.
    A network learns those from it in a few hundred steps, as it need not first learn to attend to each word.
    """

    kind = "words"
    dim = 32
    context_length = sys.maxsize

    def __init__(self) -> None:
        super().__init__()
        self.zeros: Tensor
        self.register_buffer("zeros", torch.zeros(self.dim), persistent=False)  # follows the module to its device

    def forward(self, prompts: Sequence[str]) -> Tensor:
        """N prompts -> (N, 1, D)."""
        return torch.stack([self._token(prompt) for prompt in prompts])[:, None]

    def _token(self, prompt: str) -> Tensor:
        words = re.findall(r"\w+", prompt.casefold())
        if not words:
            return self.zeros
        digests = [list(hashlib.blake2b(word.encode(), digest_size=self.dim).digest()) for word in words]
        signs = torch.tensor(digests) % 2 * 2 - 1
        return to_device(signs.sum(dim=0).to(self.zeros.dtype), self.zeros.device)


class TransformersTextEncoder(nn.Module):
    """transformers' CLIPTextModel, used as it is: in SD 2.1's `text_encoder/` the last layer is already absent."""

    kind = "transformers"

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model: Any = model
        self.dim = int(self.model.config.hidden_size)
        self.context_length = int(self.model.config.max_position_embeddings)

    @torch.no_grad()
    def forward(self, prompts: Sequence[str]) -> Tensor:
        """N prompts -> (N, 77, D)."""
        device = next(self.model.parameters()).device
        hidden: Tensor = self.model(to_device(tokenize(prompts, self.context_length), device)).last_hidden_state
        return hidden


def context_length_of(encoder: TextEncoder | None) -> int:
    """How many tokens an encoder reads; CLIP's 77 for one that does not say."""
    return int(getattr(encoder, "context_length", 77))

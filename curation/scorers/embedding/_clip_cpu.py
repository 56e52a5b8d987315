"""A faster form of open_clip's text tower for the CPU."""

from typing import Any

import torch
from torch import nn

_TEXTS_AT_ONCE = 8


def encode_texts(model: Any, tokens: torch.Tensor) -> torch.Tensor:
    """`model.encode_text`, without the work on padding: under causal attention it cannot reach the end token."""
    import open_clip

    causal = type(model) is open_clip.CLIP and model.attn_mask is not None and model.text_pool_type == "argmax"
    if not (causal and isinstance(model.text_projection, nn.Parameter)):
        return torch.as_tensor(model.encode_text(tokens, normalize=False))
    ends = tokens.argmax(1)
    states = torch.empty(len(tokens), len(model.text_projection))
    for rows in ends.argsort(stable=True).split(_TEXTS_AT_ONCE):
        length = int(ends[rows].max()) + 1
        x = model.token_embedding(tokens[rows, :length]) + model.positional_embedding[:length]
        x = model.transformer(x, attn_mask=model.attn_mask[:length, :length])
        states[rows] = model.ln_final(x[torch.arange(len(rows)), ends[rows]])
    return states @ model.text_projection

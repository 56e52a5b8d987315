"""Faster forms of open_clip's towers for the CPU. tests/benchmarks/scores/cpu_models.py compares the two."""

from typing import Any

import torch
import torch.nn.functional as F
from torch import nn

from curation.scoring import int8 as _int8

_TOKENS_AT_ONCE = 320  # so that activations stay in the CPU's cache
_TEXTS_AT_ONCE = 8
_QUICK = 1.702  # QuickGELU(x) = SiLU(1.702 x) / 1.702, which is one pass over memory instead of three


def quantize_images(model: Any) -> None:
    """Run the image tower in 8-bit integers, if the CPU can and the tower is built like OpenAI's. In place."""
    from open_clip.transformer import QuickGELU, ResidualAttentionBlock, VisionTransformer

    tower = model.visual
    if not (_int8.available() and type(tower) is VisionTransformer and tower.attn_pool is None):
        return
    blocks = tower.transformer.resblocks
    plain = all(
        (type(block), type(block.mlp.gelu), type(block.ls_1)) == (ResidualAttentionBlock, QuickGELU, nn.Identity)
        for block in blocks
    )
    if plain and tower.pool_type == "tok":
        tower.conv1, tower.transformer = _Patches(tower.conv1), _Transformer(blocks)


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


class _Patches(nn.Module):
    """The first convolution as a matrix product: oneDNN would rearrange its large kernel on every call."""

    def __init__(self, convolution: nn.Conv2d) -> None:
        super().__init__()
        self.weight = convolution.weight  # stays in float32: rounding it changes the embeddings a lot

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        side = self.weight.shape[-1]
        patches = images.unfold(2, side, side).unfold(3, side, side).permute(0, 2, 3, 1, 4, 5).flatten(3)
        return F.linear(patches, self.weight.flatten(1)).permute(0, 3, 1, 2)


class _Transformer(nn.Module):
    """Returns the class token only, which is all that the tower pools."""

    def __init__(self, blocks: nn.ModuleList) -> None:
        super().__init__()
        self.blocks = nn.ModuleList(map(_Block, blocks))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        *first, last = self.blocks
        results = []
        for images in x.split(max(1, _TOKENS_AT_ONCE // x.shape[1])):
            for block in first:
                images = block(images, x.shape[1])
            results.append(last(images, 1))
        return torch.cat(results)


class _Block(nn.Module):
    @torch.no_grad()
    def __init__(self, block: Any) -> None:
        super().__init__()
        attention, inner, outer = block.attn, block.mlp.c_fc, block.mlp.c_proj
        self.heads, self.ln_1, self.ln_2 = attention.num_heads, block.ln_1, block.ln_2
        self.qkv = _linear(attention.in_proj_weight, attention.in_proj_bias)
        self.out = _linear(attention.out_proj.weight, attention.out_proj.bias)
        self.inner = _linear(inner.weight * _QUICK, inner.bias * _QUICK)
        self.outer = _linear(outer.weight / _QUICK, outer.bias)
        _int8.quantize(self)

    def forward(self, x: torch.Tensor, count: int) -> torch.Tensor:
        """The first `count` tokens of the output."""
        q, k, v = self.qkv(self.ln_1(x)).unflatten(2, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)
        mixed = F.scaled_dot_product_attention(q[:, :, :count], k, v).transpose(1, 2).flatten(2)
        x = self.out(mixed).add_(x[:, :count])
        return x.add_(self.outer(F.silu(self.inner(self.ln_2(x)), inplace=True)))


def _linear(weight: torch.Tensor, bias: torch.Tensor) -> nn.Linear:
    layer = nn.Linear(weight.shape[1], len(weight), device="meta")
    layer.weight, layer.bias = nn.Parameter(weight), nn.Parameter(bias)
    return layer

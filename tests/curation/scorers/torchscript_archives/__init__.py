"""A tiny CLIP in the format that OpenAI publishes. torch no longer writes it, so the archives are stored.

`write` made them with torch 2.13 and open_clip 3.3.
"""

import io
import lzma
from pathlib import Path

import numpy as np
import torch

_HERE = Path(__file__).parent
_PERIOD = 251  # the weights repeat, so that the archives compress


def stored(how: str) -> bytes:
    return lzma.decompress((_HERE / f"{how}.pt.xz").read_bytes())


def with_known_weights(published: Path) -> torch.nn.Module:
    """The model of a folder, with the weights of the archives."""
    import open_clip

    model = open_clip.create_model(f"local-dir:{published}").eval()
    random = np.random.RandomState(0)  # its numbers never change
    for _, parameter in sorted(model.named_parameters()):
        values = np.resize(random.normal(0, 0.1, _PERIOD), parameter.shape)
        parameter.data = torch.tensor(values, dtype=torch.float32)
    return model


def write(published: Path) -> None:
    model = with_known_weights(published)
    examples = torch.zeros(1, 3, 64, 64), torch.zeros(1, 77, dtype=torch.long)
    archives = {
        "scripted": torch.jit.script(_Parameters(model.state_dict())),
        "traced": torch.jit.trace(model, examples, check_trace=False),
    }
    for how, archive in archives.items():
        file = io.BytesIO()
        torch.jit.save(archive, file)
        (_HERE / f"{how}.pt.xz").write_bytes(lzma.compress(file.getvalue()))


class _Parameters(torch.nn.Module):
    """A module tree whose state dict is the given one in half precision, with OpenAI's three extra buffers."""

    def __init__(self, state: dict[str, torch.Tensor]) -> None:
        super().__init__()
        for extra, value in (("input_resolution", 64), ("context_length", 77), ("vocab_size", 49408)):
            self.register_buffer(extra, torch.tensor(value))
        for name, value in state.items():
            module: torch.nn.Module = self
            *parents, last = name.split(".")
            for parent in parents:
                if not hasattr(module, parent):
                    module.add_module(parent, torch.nn.Module())
                module = getattr(module, parent)
            module.register_buffer(last, value.half())

    def forward(self) -> int:
        return 0

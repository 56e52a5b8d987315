"""The floating-point type in which a pretrained model runs on a device."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import torch

_AMPERE = (8, 0)  # older cards, such as the T4, only emulate bfloat16, and cuDNN has no such convolution for them


def fast_dtype(device: torch.device | str, *, overflows_float16: bool = False) -> torch.dtype:
    """Return bfloat16 for a GPU that computes in it, float16 for an older one, and float32 for a CPU.

    Args:
        overflows_float16: the model's activations can pass 65,504, so an older GPU runs it in float32.
    """
    import torch

    if torch.device(device).type != "cuda":
        return torch.float32
    if torch.cuda.get_device_capability(device) >= _AMPERE:
        return torch.bfloat16
    return torch.float32 if overflows_float16 else torch.float16


def fast_autocast(device: torch.device | str, *, overflows_float16: bool = False) -> AbstractContextManager[Any]:
    """Compute in `fast_dtype` with weights of float32."""
    import torch

    dtype = fast_dtype(device, overflows_float16=overflows_float16)
    return torch.autocast("cuda", dtype, enabled=dtype != torch.float32)

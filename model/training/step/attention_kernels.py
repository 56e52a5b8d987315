"""Which attention kernels training may use. cuDNN's is the fastest on Hopper, but its backward pass has been wrong."""

import logging
from functools import cache

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.nn.attention import SDPBackend, sdpa_kernel

log = logging.getLogger("clipmill.train")
WITHOUT_CUDNN = [SDPBackend.FLASH_ATTENTION, SDPBackend.EFFICIENT_ATTENTION, SDPBackend.MATH]
_HOPPER = (9, 0)  # on older cards, flash attention is as fast
_FIXED_CUDNN = 92600  # earlier ones can give NaN: https://github.com/pytorch/pytorch/issues/196678
_PROBE_TOKENS = 576  # half of the kernel's last tile is padding
_PROBE_HEAD_WIDTHS = (64, 128)  # SVD's and Wan's
_PROBE_LOGIT = -100.0  # the exponential of its negative overflows float32
_TOLERANCE = 0.1  # for a wrong kernel, not for rounding


@cache
def attention_kernels(device: torch.device) -> list[SDPBackend]:
    """Return the kernels in the order of preference. cuDNN's must first give the gradients of flash attention."""
    if device.type != "cuda" or torch.cuda.get_device_capability(device) < _HOPPER:
        return WITHOUT_CUDNN
    if (torch.backends.cudnn.version() or 0) < _FIXED_CUDNN:
        return WITHOUT_CUDNN
    kernels = [SDPBackend.CUDNN_ATTENTION, *WITHOUT_CUDNN]
    for width in _PROBE_HEAD_WIDTHS:
        found, expected = _gradients(kernels, width, device), _gradients(WITHOUT_CUDNN, width, device)
        is_close = (found - expected).norm() <= _TOLERANCE * expected.norm()
        if not is_close:
            log.warning("cuDNN's attention gives wrong gradients on this GPU, so the slower flash attention is used")
            return WITHOUT_CUDNN
    return kernels


def _gradients(kernels: list[SDPBackend], width: int, device: torch.device) -> Tensor:
    generator = torch.Generator().manual_seed(0)
    q, k, v, upstream = torch.randn(4, 1, 2, _PROBE_TOKENS, width, generator=generator)
    # One channel lowers all logits, which shows any padding that the kernel does not mask.
    q[..., 0], k[..., 0] = _PROBE_LOGIT, width**0.5
    inputs = [each.to(device, torch.bfloat16).requires_grad_() for each in (q, k, v)]
    with sdpa_kernel(kernels, set_priority=True):
        output = F.scaled_dot_product_attention(*inputs)
    gradients = torch.autograd.grad(output, inputs, upstream.to(output))
    return torch.stack(gradients)[..., 1:].float()  # the gradient of that channel is only rounding

"""Linear layers in 8-bit integers, for transformers on x86 CPUs. No calibration data is needed.

Transformers have a few very large activations, which leave no precision for the others under a single scale. So every
token has its own scale, and inputs and weights are rotated by a block Hadamard matrix, which spreads an outlier over
its block and leaves the product unchanged.
"""

import warnings

import torch
from scipy.linalg import hadamard

_BLOCK = 64
_ROTATION = torch.tensor(hadamard(_BLOCK), dtype=torch.float32) / _BLOCK**0.5
WEIGHT_MAX = 63  # AVX2 adds pairs of products in 16 bits, which saturate with larger weights
_KERNEL = "linear_with_input_q_dq_qweight_dq_output_fp32"


def available() -> bool:
    """Whether torch has FBGEMM's kernels: not on Arm, and torch plans to remove them."""
    return torch.backends.quantized.engine in ("x86", "fbgemm") and hasattr(torch.ops.quantized, _KERNEL)


def quantize(module: torch.nn.Module) -> None:
    """Replace the linear layers below `module`, in place."""
    for name, child in module.named_children():
        if type(child) is torch.nn.Linear and child.in_features % _BLOCK == 0:
            setattr(module, name, Int8Linear(child))
        else:
            quantize(child)


class Int8Linear(torch.nn.Module):
    """Approximates a linear layer. A token's result does not depend on the rest of its batch."""

    def __init__(self, layer: torch.nn.Linear) -> None:
        super().__init__()
        weight = _rotated(layer.weight.detach().float())
        scales = _peaks(weight) / WEIGHT_MAX
        integers = weight.div_(scales).round_().to(torch.int8)
        zeros = torch.zeros(len(scales), dtype=torch.long)
        engine = torch.backends.quantized.engine
        torch.backends.quantized.engine = "fbgemm"  # the only one with this kernel
        try:
            with warnings.catch_warnings(action="ignore", category=UserWarning):  # the deprecation: see `available`
                quantized = torch._make_per_channel_quantized_tensor(integers, scales.ravel().double(), zeros, 0)
                self._packed = torch.ops.quantized.linear_prepack(quantized, None)
        finally:
            torch.backends.quantized.engine = engine
        self._kernel = getattr(torch.ops.quantized, _KERNEL)
        self.bias = None if layer.bias is None else layer.bias.detach()

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        x = _rotated(x)
        peaks = _peaks(x)
        y = self._kernel(x.div_(peaks), 1 / 127, 128, self._packed)
        return y.mul_(peaks) if self.bias is None else torch.addcmul(self.bias, y, peaks, out=y)


def _rotated(x: torch.Tensor) -> torch.Tensor:
    return (x.reshape(-1, _BLOCK) @ _ROTATION).view(x.shape)


def _peaks(x: torch.Tensor) -> torch.Tensor:
    return torch.maximum(x.amax(-1, keepdim=True), -x.amin(-1, keepdim=True)).clamp_min_(1e-12)  # abs would copy x

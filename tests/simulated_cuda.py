"""A CUDA device that computes on the CPU, for inference.

Tensors sent to it say that they are on `cuda`, and like real ones refuse to meet CPU tensors or to become numpy arrays.
CUDA's autocast becomes the CPU's, which lowers the precision of nearly the same operations.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unittest import mock

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves

_MAY_MIX = ("__setitem__", "copy_", "_has_compatible_shallow_copy_type")


def _on_gpu(x: Any) -> bool:
    if isinstance(x, str | torch.device):
        return str(x).startswith("cuda")
    return getattr(x, "_on_simulated_gpu", False)


class _Device(TorchFunctionMode):
    def __init__(self) -> None:
        super().__init__()
        self.dtypes: set[torch.dtype] = set()

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = getattr(func, "__name__", ""), dict(kwargs or {})
        if name in ("device", "_parse_to", *_MAY_MIX):
            return func(*args, **kwargs)
        if func == Tensor.device.__get__ and _on_gpu(args[0]):
            return torch.device("cuda", 0)
        if func == Tensor.data.__set__:  # how a module moves its weights
            args[0]._on_simulated_gpu = _on_gpu(args[1])
        tensors = [x for x in tree_leaves((args, kwargs)) if isinstance(x, Tensor)]
        gpu = any(map(_on_gpu, tensors))
        target = "cpu" if name == "cpu" else kwargs.get("device")
        if name in ("to", "type_as") and len(args) > 1 and isinstance(args[1], str | torch.device | Tensor):
            target = args[1]
            args = (args[0], target if isinstance(target, Tensor) else "cpu", *args[2:])
        if target is not None:
            gpu = _on_gpu(target)
            if _on_gpu(kwargs.get("device")):
                kwargs["device"] = "cpu"
        elif gpu:
            assert name not in ("numpy", "__array__"), "a CUDA tensor cannot become a numpy array"
            operands = tensors[:1] if name == "__getitem__" else tensors
            assert all(_on_gpu(x) or not x.ndim for x in operands), f"{name}: tensors on cuda and on the CPU"
        result = func(*args, **kwargs)
        if target is not None and tensors and result is tensors[0] and _on_gpu(result) != gpu:
            result = result.clone()
        for x in tree_leaves(result) if gpu else ():
            if isinstance(x, Tensor):
                x._on_simulated_gpu = True
                self.dtypes.add(x.dtype)
        return result


@contextmanager
def simulated_cuda(*, bf16: bool = True) -> Iterator[set[torch.dtype]]:
    """Yields the dtypes that have been on the device. `bf16`: whether it claims to support that."""
    init, submit = torch.autocast.__init__, ThreadPoolExecutor.submit

    def with_device(work: Any, *args: Any, **kwargs: Any) -> Any:
        with device:  # a mode belongs to one thread, and a real device to all
            return work(*args, **kwargs)

    with (
        mock.patch.object(ThreadPoolExecutor, "submit", lambda self, *a, **k: submit(self, with_device, *a, **k)),
        mock.patch.object(torch.autocast, "__init__", lambda self, device_type, *a, **k: init(self, "cpu", *a, **k)),
        mock.patch.object(torch.cuda, "get_device_capability", return_value=(8, 0) if bf16 else (7, 5)),
        mock.patch.object(torch.cuda, "mem_get_info", return_value=(20 << 30, 24 << 30)),
        _Device() as device,
    ):
        yield device.dtypes

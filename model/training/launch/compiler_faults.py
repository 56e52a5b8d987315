"""Which compilers cannot be trusted, and which errors of a step are the compiler's."""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from model.training.launch.failures import CompilerFailed

# On a GPU, torch 2.10 corrupts the gradient of a convolution's bias to which a time embedding is added, as in every
# residual block (https://github.com/pytorch/pytorch/issues/190796).
_LEAST_TORCH_ON_GPUS = "2.11"
_RUNS_COMPILED_CODE = ("torch._inductor", "torch._functorch._aot_autograd")


def why_not_compile(device: torch.device, *, has_failed: bool) -> str | None:
    """Return why a stage must run uncompiled, if it must. `has_failed`: its compiler has ended an earlier attempt."""
    if has_failed:
        return "the compiler has ended an earlier attempt"
    if device.type == "cuda" and torch.__version__ < _LEAST_TORCH_ON_GPUS:  # torch compares it as a version
        return f"compute.compile needs torch {_LEAST_TORCH_ON_GPUS} or newer for correct gradients on a GPU"
    return None


def unwrapped(error: Exception) -> Exception:
    """Return the error that the compiler has wrapped. It may be a lack of memory, which tuning a kernel takes too."""
    return getattr(error, "inner_exception", error)


@contextmanager
def naming_compiler_failures(stage: str) -> Iterator[None]:
    """Raise CompilerFailed in place of an error of the compiler, or of the checks in the code that it has made.

    Other errors of compiled code stay as they are: one bad GPU must not slow down the rest of a stage.
    """
    try:
        yield
    except torch._dynamo.exc.TorchDynamoException as error:
        if isinstance(unwrapped(error), torch.OutOfMemoryError):
            raise unwrapped(error) from None
        raise CompilerFailed.of(stage, unwrapped(error)) from error
    except AssertionError as error:
        modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
        if any(module.startswith(_RUNS_COMPILED_CODE) for module in modules):
            raise CompilerFailed.of(stage, error) from error
        raise

"""OpenVINO, which runs pretrained networks on the CPU."""

import os
import sys
from functools import cache
from typing import Any


def openvino() -> Any:
    """The package, which here does not tell its makers of each import, as it does where its telemetry is installed."""
    sys.modules.setdefault("openvino_telemetry", None)  # type: ignore[arg-type]  # Python's word for "not to be found"
    # Else its TBB binds a library to libc's malloc, and the process aborts where jemalloc or tcmalloc is preloaded.
    os.environ.setdefault("TBB_ENABLE_SANITIZERS", "1")
    import openvino

    return openvino


def compiled(model: Any, threads: int, *, exact: bool = True) -> Any:
    """A model, or the path of an ONNX file, as a function of a list of arrays.

    Args:
        threads: 0 for as many as there are cores.
        exact: float32 on every machine, so that all measure the same areas; else 16 bits where the CPU has them.
    """
    options = {"INFERENCE_NUM_THREADS": threads, "NUM_STREAMS": 1} | (
        {"INFERENCE_PRECISION_HINT": "f32"} if exact else {}
    )
    return _core().compile_model(model, "CPU", options)


def compiled_file(path: str, threads: int, *, exact: bool = True) -> Any:
    """`compiled`, once in a process. Its callers also share the kernels that each new input size needs."""
    has_16_bits = _core().get_property("CPU", "INFERENCE_PRECISION_HINT") != openvino().Type.f32
    return _compiled_once(path, threads, exact=exact or not has_16_bits)


_compiled_once = cache(compiled)


@cache
def _core() -> Any:
    """One for the life of the process.

    Each core installs a stack for signal handlers, and restores the previous one when it is destroyed. If two are
    destroyed out of order, that stack is unmapped, and the next signal (Ctrl-C, a child's end) is a segmentation fault.
    """
    return openvino().Core()

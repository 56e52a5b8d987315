"""The NVIDIA GPUs of this machine: how much memory each has, and whether torch can use them."""

import logging
import os
import subprocess
import sys
import warnings
from contextlib import suppress
from functools import cache
from typing import Any

import pynvml

_USE_CPU = 'or set CUDA_VISIBLE_DEVICES="" to run on the CPU'
_INSTALL = "https://pytorch.org/get-started/locally/"
_PROBE_TIMEOUT_S = 300  # importing torch from a cold network drive takes minutes
_OLDEST_DRIVER = 580  # for CUDA 13; torch has no build for an earlier one

# CUDA would put the fastest card first. NVML, nvidia-smi and Ray count in PCI order.
os.environ.setdefault("CUDA_DEVICE_ORDER", "PCI_BUS_ID")


def memory_bytes(*, free: bool = False) -> list[int]:
    """Total or `free` memory of each GPU that CUDA_VISIBLE_DEVICES leaves visible; empty without a GPU or a driver.

    Asks NVML, so it neither imports torch nor initialises CUDA.
    """
    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError:
        return []
    try:
        return [_bytes(handle, "free" if free else "total") for handle in _visible()]
    except pynvml.NVMLError as error:
        _warn_once(f"the NVIDIA driver does not describe its GPUs ({error}), so none is used. Check it with nvidia-smi")
        return []
    finally:
        pynvml.nvmlShutdown()


def problem() -> str | None:
    """Why torch cannot run a kernel on the visible GPUs, as one line with the way out. None if it can, or without any.

    Tried in a child process, because a CUDA context holds GPU memory until its process ends.
    """
    count = len(memory_bytes())
    if not count:
        return None
    command = [sys.executable, "-P", __file__, str(count)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_PROBE_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        return f"the GPU did not answer within {_PROBE_TIMEOUT_S} s. Check it with nvidia-smi, {_USE_CPU}"
    if done.returncode == 0:
        return None
    last = (done.stderr.strip().splitlines() or [f"exit code {done.returncode}"])[-1]
    said = [line for line in done.stdout.splitlines() if line.endswith(_USE_CPU)]
    return said[0] if said else f"torch crashed while testing the GPU ({last}). Reinstall it ({_INSTALL}), {_USE_CPU}"


def device_problem(index: int) -> str | None:
    """`problem` for one GPU, tried in this process: for a caller that goes on to compute there."""
    import torch

    start = f"torch {torch.__version__} cannot use GPU {index}"
    if not torch.backends.cuda.is_built():
        return f"{start}: it was built without CUDA. Install a CUDA build ({_INSTALL}), {_USE_CPU}"
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # paragraphs that say what the error says
            # torch's own kernels, cuBLAS and cuDNN are three libraries, and each can be the wrong one.
            x = torch.ones(1, 1, 8, 8, device=f"cuda:{index}")
            torch.nn.functional.conv2d(x @ x, x).item()
    except Exception as error:  # torch raises RuntimeError, AssertionError and DeferredCudaCallError here
        why = (str(error).strip() or type(error).__name__).splitlines()[0].split(". ")[0].rstrip(".")
        return f"{start}: {why}. {_advice(why, torch.version.cuda)}, {_USE_CPU}"
    return None


def _advice(why: str, cuda: str | None) -> str:
    if any(words in why for words in ("out of memory", "busy", "ALLOC_FAILED")):
        return "Free the GPU (nvidia-smi lists what uses it)"
    if any(words in why for words in ("invalid device ordinal", "No CUDA GPUs", "no NVIDIA driver")):
        return "Choose a GPU that nvidia-smi lists"
    if "driver" in why:
        return f"Update the NVIDIA driver for CUDA {cuda}, to version {_OLDEST_DRIVER} or newer"
    return f"Install a torch built for this GPU ({_INSTALL}; this one is for CUDA {cuda})"


def _visible() -> list[Any]:
    """NVML handles by CUDA's rules: indices, UUID prefixes or MIG instances, up to the first entry that names none."""
    handles = [pynvml.nvmlDeviceGetHandleByIndex(index) for index in range(pynvml.nvmlDeviceGetCount())]
    listed = os.environ.get("CUDA_VISIBLE_DEVICES")
    if listed is None:
        return handles
    visible = []
    for entry in map(str.strip, listed.split(",")):
        if entry.isdecimal():
            found = handles[int(entry) : int(entry) + 1]
        elif entry.startswith("MIG-"):
            found = [pynvml.nvmlDeviceGetHandleByUUID(entry)]
        else:
            found = [handle for handle in handles if entry and pynvml.nvmlDeviceGetUUID(handle).startswith(entry)]
        if len(found) != 1:
            break
        visible += found
    return visible


def _bytes(handle: Any, kind: str) -> int:
    """The memory of a GPU; or of its MIG instance, in a container that may ask only about that."""
    try:
        return int(getattr(pynvml.nvmlDeviceGetMemoryInfo(handle), kind))
    except pynvml.NVMLError_NotSupported:  # an integrated GPU has the machine's memory
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    except pynvml.NVMLError_NoPermission:
        instances = _mig_instances(handle)
        if not instances:
            raise
        return _bytes(instances[0], kind)  # CUDA shows a process one of them


def _mig_instances(handle: Any) -> list[Any]:
    found = []
    for index in range(pynvml.nvmlDeviceGetMaxMigDeviceCount(handle)):
        with suppress(pynvml.NVMLError_NotFound, pynvml.NVMLError_NoPermission):  # unused, or another container's
            found.append(pynvml.nvmlDeviceGetMigDeviceHandleByIndex(handle, index))
    return found


@cache
def _warn_once(message: str) -> None:
    logging.getLogger("clipmill.gpu").warning(message)


if __name__ == "__main__":
    for gpu in range(int(sys.argv[1])):
        if line := device_problem(gpu):
            print(line)
            sys.exit(2)

"""The device that the model runs on: a GPU where there is one, and never silently the CPU instead of it."""

import warnings

import click
import torch

from curation import gpu as _gpu
from curation.machine import free_memory


class UnusableGpu(click.ClickException):
    """torch cannot run a kernel on the GPU. Every command prints it as one line and exits with 2."""

    exit_code = 2


def default_device(index: int | None = None) -> torch.device:
    """GPU `index` (default: the current one), or the CPU where no GPU is visible. Raises UnusableGpu."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of an old driver, which the error below names
        if not (torch.cuda.is_available() or _gpu.memory_bytes()):
            return torch.device("cpu")
    if index is None:
        index = torch.cuda.current_device() if torch.cuda.is_initialized() else 0
    if problem := _gpu.device_problem(index):
        raise UnusableGpu(problem)
    return torch.device("cuda", index)


def to_device(tensor: torch.Tensor, device: torch.device) -> torch.Tensor:
    """Copy a small tensor without waiting. A plain copy to a GPU first waits for all work that is queued there."""
    if tensor.device.type != "cpu" or device.type == "cpu":
        return tensor.to(device)
    pinned = tensor.contiguous().pin_memory() if torch.cuda.is_available() else tensor
    return pinned.to(device, non_blocking=True)


def available_memory(device: torch.device, ranks_here: int) -> int:
    """Bytes that one rank may use: of its GPU, or its share of what this machine has free."""
    if device.type == "cuda":
        return int(torch.cuda.mem_get_info(device)[0])
    return free_memory() // max(1, ranks_here)

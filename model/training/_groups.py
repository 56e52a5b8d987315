"""The process groups that all stages share. Each one holds sockets or GPU memory until the default group ends.

Making a group is a collective operation, so all ranks ask for the same ones in the same order.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import DeviceMesh, init_device_mesh

_Made = TypeVar("_Made")
_made: dict[Hashable, Any] = {}


@dataclass(frozen=True)
class Ranks:
    """Where this process stands."""

    rank: int
    world: int
    local_world: int
    device: torch.device
    control: Any
    """Process group (gloo) for numbers and flags, which live on the CPU."""

    @property
    def first(self) -> bool:
        """Whether this rank writes what is written once."""
        return self.rank == 0


def shared_mesh(device_type: str, shape: tuple[int, ...], names: tuple[str, ...] | None) -> DeviceMesh:
    """Return the mesh of all ranks that has this shape."""
    return _once((device_type, shape, names), lambda: init_device_mesh(device_type, shape, mesh_dim_names=names))


def checkpoint_group() -> Any:
    """Return a gloo group in which writing in the background does not meet the training's messages."""
    return _once("checkpoints", lambda: dist.new_group(backend="gloo"))


def forget_groups() -> None:
    """Let go of all groups, when the default one is destroyed."""
    _made.clear()


def _once(name: Hashable, make: Callable[[], _Made]) -> _Made:
    key = (dist.group.WORLD, name)  # a program may make and destroy default groups of its own
    if key not in _made:
        _made[key] = make()
    found: _Made = _made[key]
    return found

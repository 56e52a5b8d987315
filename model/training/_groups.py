"""What all ranks share: their process groups, and what goes through the first rank."""

import logging
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed.device_mesh import DeviceMesh, init_device_mesh

# ----------------------------------------------------------------------------------------------------------------------
# The process groups that all stages share. Each one holds sockets or GPU memory until the default group ends.
#
# Making a group is a collective operation, so all ranks ask for the same ones in the same order.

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
    backend = backend_for(device_type)
    # Without an override, a mesh gets the back ends of the default group.
    override = None if backend == dist.get_backend() else dict.fromkeys(range(len(shape)), backend)
    make = partial(init_device_mesh, device_type, shape, mesh_dim_names=names, backend_override=override)
    return _once((device_type, shape, names), make)


def backend_for(device_type: str) -> str:
    """Return the back end of a group of such devices. Under plain `nccl`, it would time out after 10 minutes."""
    return "cpu:gloo,cuda:nccl" if device_type == "cuda" else "gloo"


def checkpoint_group() -> Any:
    """Return a gloo group in which writing in the background does not meet the training's messages."""
    return _once("checkpoints", lambda: dist.new_group(backend="gloo"))


def forget_groups() -> None:
    """Let go of all groups, when the default one is destroyed."""
    _made.clear()


def _once[Made](name: Hashable, make: Callable[[], Made]) -> Made:
    key = (dist.group.WORLD, name)  # a program may make and destroy default groups of its own
    if key not in _made:
        _made[key] = make()
    found: Made = _made[key]
    return found


# ----------------------------------------------------------------------------------------------------------------------
# What goes through the first rank.
#
# It looks at files for all, since on a network file system each rank may see another state of them. And it passes on
# the ranks' numbers in each step: gloo's own all-gather and all-reduce go round a ring, one rank after the other.


def on_first_rank[Result](work: Callable[[], Result], group: Any) -> Result:
    """Call `work` on the first rank. All ranks of the gloo group return its result, or raise its exception."""
    result = failure = None
    if dist.get_rank() == 0:
        try:
            result = work()
        except Exception as error:  # the others would wait for ever
            failure = error
    shared: list[Any] = [result, failure]
    dist.broadcast_object_list(shared, src=0, group=group)
    if shared[1] is not None:
        raise failure or shared[1]  # only the original has its cause and traceback
    return shared[0]  # type: ignore[no-any-return]


def gather_rows(row: Tensor, group: Any) -> Tensor:
    """Return a table with each rank's row, which is filled only on the first rank of the gloo group."""
    rows = row.new_empty((dist.get_world_size(group), len(row)))
    dist.gather(row, list(rows) if dist.get_rank() == 0 else None, dst=0, group=group)
    return rows


def share_rows(row: Tensor, group: Any) -> Tensor:
    """Return a table with each rank's row, on all ranks of the gloo group."""
    rows = gather_rows(row, group)
    dist.broadcast(rows, src=0, group=group)
    return rows


def on_any_rank(flag: bool, group: Any) -> bool:
    """Return whether any rank of the gloo group has set the flag."""
    return bool(share_rows(torch.tensor([flag], dtype=torch.int32), group).any())


def warn_on_first_rank(messages: list[str], ranks: Ranks) -> None:
    """Log every rank's warnings on the first one, which alone talks. A collective operation."""
    of_all: list[Any] = [None] * ranks.world
    dist.all_gather_object(of_all, messages, group=ranks.control)
    for message in (each for of_one in of_all for each in of_one) if ranks.first else ():
        logging.getLogger("clipmill.train").warning("%s", message)

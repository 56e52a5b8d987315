"""What goes through the first rank.

It looks at files for all, since on a network file system each rank may see another state of them. And it passes on the
ranks' numbers in each step: gloo's own all-gather and all-reduce go round a ring, one rank after the other.
"""

from collections.abc import Callable
from typing import Any, TypeVar

import torch
import torch.distributed as dist
from torch import Tensor

_Result = TypeVar("_Result")


def on_first_rank(work: Callable[[], _Result], group: Any) -> _Result:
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

"""Let one rank look at files for all. On a network file system, each rank may see another state of them."""

from collections.abc import Callable
from typing import Any, TypeVar

import torch.distributed as dist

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

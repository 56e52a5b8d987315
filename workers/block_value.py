"""A context variable that lets go of its value when the block that set it ends."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Generic, TypeVar

_T = TypeVar("_T")


@dataclass
class _Holder(Generic[_T]):
    value: _T


class BlockValue(Generic[_T]):
    """A value for a block, and for the copies of its context while it lasts.

    The timers of an object store's event loop keep copies of the caller's context. A plain `ContextVar` would let them
    keep a whole job alive, and freeing its database on their thread during the exit aborts the process.
    """

    def __init__(self, name: str, default: _T) -> None:
        self._default = default
        self._variable: ContextVar[_Holder[_T] | None] = ContextVar(name, default=None)

    def get(self) -> _T:
        """Return the value of the innermost block, or the default."""
        holder = self._variable.get()
        return self._default if holder is None else holder.value

    @contextmanager
    def set_to(self, value: _T) -> Iterator[None]:
        """Use this value in the block."""
        holder = _Holder(value)
        token = self._variable.set(holder)
        try:
            yield
        finally:
            holder.value = self._default
            self._variable.reset(token)

"""A cache in memory that is limited by the size of its values."""

import os
import threading
from collections import OrderedDict
from collections.abc import Hashable
from typing import Any


class MemoryCache:
    """Keeps the most recently used values that fit into `limit_bytes`. It is safe to share between threads."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.clear()
        os.register_at_fork(after_in_child=self.clear)  # another thread may have held the lock

    def clear(self) -> None:
        """Forget all values."""
        self._lock = threading.Lock()
        self._entries: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        self._bytes = 0

    def get(self, key: Hashable) -> Any:
        """Return the value, or None if it is not kept."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def put(self, key: Hashable, value: Any, size_bytes: int) -> None:
        """Keep a value, and forget the least recently used ones that no longer fit."""
        with self._lock:
            _, replaced_bytes = self._entries.pop(key, (None, 0))
            self._entries[key] = value, size_bytes
            self._bytes += size_bytes - replaced_bytes
            while self._bytes > self.limit_bytes:
                _, (_, freed_bytes) = self._entries.popitem(last=False)
                self._bytes -= freed_bytes

"""Damage of any kind, for tests that read what was damaged."""

import itertools
import resource
import sys
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from hypothesis import strategies as st

Damage = list[tuple[float, int]]
_SHARES = st.sampled_from(range(4096)).map(lambda k: k / 4096)  # of floats, Hypothesis prefers those next to 0 and 1
DAMAGE = st.lists(st.tuples(_SHARES, st.integers(0, 255)), min_size=1, max_size=8)
"""Where, as a share of the length, and what is there then."""
ENDS = st.one_of(st.just(1.0), _SHARES)


def damaged(data: bytes, damage: Damage, end: float) -> bytes:
    changed = bytearray(data)
    for place, value in damage:
        changed[int(place * len(changed))] = value
    return bytes(changed[: round(end * len(changed))])


@contextmanager
def bounded() -> Iterator[None]:
    """Fails where reading a few kilobytes takes the work or the memory that a wrong length in them asks for.

    Work is counted in calls, which a busy machine does not add to. Imports count too: read something whole before.
    """
    calls = itertools.count()

    def count(*_: object) -> None:
        if next(calls) > 200_000:  # each call, and its return
            pytest.fail("still reading after 100,000 calls")

    resident_kb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # sees native libraries, above the peak so far
    tracemalloc.start()
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(None)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert peak < 32 << 20
        assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - resident_kb < 256 << 10

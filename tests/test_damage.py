"""The bounds that readers of damaged data are held to."""

import pytest

from tests.damage import bounded

pytestmark = pytest.mark.quick


def test_a_reader_that_never_ends_is_stopped() -> None:
    with pytest.raises(pytest.fail.Exception, match="still reading"), bounded():
        sum(iter(lambda: 1, 0))


def test_memory_counts_although_it_was_given_back() -> None:
    with pytest.raises(AssertionError), bounded():
        bytes(64 << 20)

"""A network of half as many layers as the tiny one, for tests that are about what is done with a network.

Time goes into the number of its layers, not into their size. It has all kinds of them; the transformer, of which the
tiny one has four, is in the middle only. The network itself is tested with its own sizes (tests/model/network).
It is no narrower: with 32 channels throughout, its group norms take the conditioning vector out again.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from model.network.unet_config import PLAIN_DOWN, PLAIN_UP, UNetConfig


@contextmanager
def smallest_network() -> Iterator[None]:
    """While it is entered, the tiny network is the smallest."""
    tiny, plain = UNetConfig.tiny, {"down_block_types": (PLAIN_DOWN,) * 2, "up_block_types": (PLAIN_UP,) * 2}

    def smallest(cls: type[UNetConfig], **changes: Any) -> UNetConfig:
        return tiny(**{**plain, **changes})

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UNetConfig, "tiny", classmethod(smallest))
        yield

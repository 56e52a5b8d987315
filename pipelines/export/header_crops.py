"""How much encoding header crops would spare, for a job's summary and for `clipmill plan`."""

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from curation.clips.delivery import HEADER_CROPS, Delivery


class EncodedPixels(NamedTuple):
    """The pixels of all frames that an export encodes, without header crops and with them."""

    without: float
    remaining: float


def encoded_pixels(deliveries: Iterable[Delivery]) -> EncodedPixels:
    """Estimate them. The edges of a trim count as copied, and every left edge as one that a job can move."""
    without = remaining = 0.0
    for delivery in deliveries:
        if delivery.is_stored or delivery.may_be_copied:
            continue
        pixels = math.prod(delivery.size) * delivery.frames
        without += pixels
        if not replace(delivery, box=delivery.box._replace(left=0), format=HEADER_CROPS).may_be_copied:
            remaining += pixels
    return EncodedPixels(without, remaining)

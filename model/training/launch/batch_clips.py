"""How the first rank learns which clips the ranks have trained on in a step."""

import json
from collections.abc import Sequence
from typing import NamedTuple

import torch
import torch.distributed as dist

from model.data.sample import TrainingSample
from model.training._groups import gather_rows


class BatchClip(NamedTuple):
    """The clip of one sample. `start_s` is the time of the sample's first frame in it."""

    ordinal: int
    key: str
    shard: str
    start_s: float


def packed_clips(samples: Sequence[TrainingSample]) -> bytes:
    """Return the clips of a rank's samples as JSON."""
    clips = [BatchClip(int(sample.ordinal), sample.key, sample.shard, float(sample.first_s)) for sample in samples]
    return json.dumps(clips).encode()


def gather_clips(packed: bytes, longest: int, group: dist.ProcessGroup) -> list[BatchClip]:
    """Return the global batch's clips in order, on the first rank. All ranks of the gloo group call this together.

    Args:
        longest: the most bytes that any of them has packed.
    """
    rows = gather_rows(torch.frombuffer(bytearray(packed.ljust(longest)), dtype=torch.uint8), group)
    if group.rank() != 0:
        return []
    return sorted(BatchClip(*clip) for row in rows.numpy() for clip in json.loads(row.tobytes()))

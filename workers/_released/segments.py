"""The scoring actor's loop, for a `Stage`."""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import pyarrow as pa

from curation._released.stages import Stage, run
from workers._blocks import Batch


def score_segments(
    batch: pa.Table,
    stage: Stage,
    clock: str,
    *,
    key_frames: bool,
    small_frames: bool,
    spent: Callable[[], Mapping[str, float]] = dict,
    fields: Sequence[pa.Field] = (),
) -> pa.Table:
    """The messages of a block, the clips in them scored; other messages pass."""
    began, unpacked = time.process_time(), Batch(batch)
    unpacked.score(partial(run, stage), clock.removesuffix("_s"))
    unpacked.charge({clock: time.process_time() - began})
    unpacked.charge(spent())
    return pa.concat_tables(unpacked.blocks(fields, key_frames=key_frames, small_frames=small_frames))

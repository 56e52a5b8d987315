"""The scoring actor's loop, for a `Stage`."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import pyarrow as pa

from curation._released.stages import Stage, run
from workers._blocks import score_block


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
    score = partial(run, stage)
    return score_block(
        batch, score, clock, key_frames=key_frames, small_frames=small_frames, spent=spent, fields=fields
    )

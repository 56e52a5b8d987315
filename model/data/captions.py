"""Captions that the shards hold and a stage never trains on, because its weights do not name their kind.

A run file that names three kinds goes on meaning these three, whatever kinds there are later. So nothing is added to it
by itself: the person is told, with the line that would.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import numpy as np

from curation.dataset.shard_summary import CAPTION_COLUMNS
from curation.plural import plural
from model.data.table import SampleTable


def unnamed(table: SampleTable, weights: Mapping[str, float]) -> dict[str, int]:
    """How many clips have a caption of each kind that is not in `weights` and is therefore never drawn. A clip that has
    none of the kinds with a weight gives its others (`ClipDataset`), and does not count."""
    found = Counter[str]()
    for _, block in table.blocks(["labels"]):
        values, codes = block.groups["labels"]
        left_out = [_left_out((captions or "").split(), weights) for captions in values["captions"].to_pylist()]
        for kinds, count in zip(left_out, np.bincount(codes).tolist() if any(left_out) else [], strict=False):
            found.update(dict.fromkeys(kinds, count))
    return {kind: found[kind] for kind in CAPTION_COLUMNS if found[kind]}


def _left_out(there: list[str], weights: Mapping[str, float]) -> list[str]:
    is_drawn = any(weights.get(kind) for kind in there)
    return [kind for kind in there if is_drawn and kind in CAPTION_COLUMNS and kind not in weights]


def advice(table: SampleTable, weights: Mapping[str, float]) -> str:
    """A sentence about such captions, with the line of the run file that uses them; empty where there are none."""
    found = unnamed(table, weights)
    if not found:
        return ""
    least = min(weight for weight in weights.values() if weight)
    line = ", ".join(f"{kind}: {weight:g}" for kind, weight in {**weights, **dict.fromkeys(found, least)}.items())
    held = " and ".join(plural(count, f"{kind} caption") for kind, count in found.items())
    return (
        f"the shards hold {held} that this stage does not train on, because its caption_weights do not name "
        f"them. To train on them too: `caption_weights: {{{line}}}`"
    )

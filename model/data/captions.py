"""Captions that the shards hold and a stage never trains on, because its weights do not name their kind.

A run file that names three kinds goes on meaning these three, whatever kinds there are later. So nothing is added to it
by itself: the person is told, with the line that would.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import numpy as np

from model.data.shards import CAPTION_COLUMNS
from model.data.table import SampleTable


def unnamed(table: SampleTable, weights: Mapping[str, float]) -> dict[str, int]:
    """How many clips have a caption of each kind that is not in `weights` and is therefore never drawn. A clip that has
    none of the kinds with a weight gives its others (`ClipDataset`), and does not count."""
    clips, found = Counter[str](), Counter[str]()
    for _, block in table.blocks(["labels"]):
        values, codes = block.groups["labels"]
        for captions, count in zip(values["captions"].to_pylist(), np.bincount(codes).tolist(), strict=False):
            clips[captions or ""] += count
    for captions, count in (+clips).items():
        there = captions.split()
        if any(weights.get(kind) for kind in there):
            found.update({kind: count for kind in there if kind in CAPTION_COLUMNS and kind not in weights})
    return {kind: found[kind] for kind in CAPTION_COLUMNS if kind in found}


def advice(table: SampleTable, weights: Mapping[str, float]) -> str:
    """A sentence about such captions, with the line of the run file that uses them; empty where there are none."""
    found = unnamed(table, weights)
    if not found:
        return ""
    least = min(weight for weight in weights.values() if weight)
    line = ", ".join(f"{kind}: {weight:g}" for kind, weight in {**weights, **dict.fromkeys(found, least)}.items())
    held = " and ".join(f"{count} {kind}" for kind, count in found.items())
    return (
        f"the shards hold {held} captions that this stage does not train on, because its caption_weights do not name "
        f"them. To train on them too: `caption_weights: {{{line}}}`"
    )

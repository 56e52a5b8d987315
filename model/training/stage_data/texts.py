"""Every text that a stage can give its model, so that each can be encoded once, before training."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np

from curation.dataset.storage import REQUESTS_AT_ONCE
from model.data.selection import Selection
from model.training.stage_data.samples import StageData


def stage_texts(data: StageData, also: Sequence[Selection] = ()) -> Iterator[tuple[str, str]]:
    """Yield the empty text, and every caption of the training and held-out samples as the model gets it.

    Each comes after the key of its sample, or after "" if it is no sample's own. A text may come more than once.
    One shard's captions are in memory at a time.

    Args:
        also: further samples, such as those of validation.

    Raises:
        ShardError: a caption cannot be read.
    """
    yield "", ""
    if data.dataset.only_caption:
        yield "", data.dataset.only_caption
        return
    with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
        for selection in _selections(data, also):
            table = selection.table
            for shard in np.flatnonzero(selection.counts.any(axis=1)).tolist():
                url = table.urls[shard]
                rows = table.index(shard).take(selection.members([shard]) - table.starts[shard]).to_pylist()
                read = partial(data.dataset.possible_captions, url)
                found = pool.map(read, rows) if "://" in url else map(read, rows)
                for row, captions in zip(rows, found, strict=True):
                    yield from ((row["key"], caption) for caption in captions)


def most_texts(data: StageData) -> int:
    """Return an upper limit of how many texts `stage_texts` yields. It reads no caption and no shard's index."""
    if data.dataset.only_caption:
        return 2
    count = 1
    for selection in _selections(data, ()):
        most_of_a_sample = 1
        for _, block in selection.table.blocks(["labels"]):
            for kinds in block.groups["labels"].values["captions"].unique().to_pylist():
                most_of_a_sample = max(most_of_a_sample, len((kinds or "").split()))
        count += most_of_a_sample * len(selection)
    return count


def _selections(data: StageData, also: Sequence[Selection]) -> list[Selection]:
    found = [part.selection for shape in data.shapes for part in shape.parts]
    if data.held_out is not None:
        found.append(data.held_out)
    return list({id(each): each for each in (*found, *also)}.values())

"""A run's captions, encoded once for all ranks and stages. Like latents, each is keyed by what it was made of."""

import logging
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple, Protocol

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.torch import load, save
from torch import Tensor

from curation.runs.files import caption_file, caption_files
from curation.storage.storage import REQUESTS_AT_ONCE, Storage
from model.data.faults import retry
from model.data.selection import Selection
from model.training._output import Folder, read_file, remove_files, write_file
from model.training.stage_data.samples import StageData

log = logging.getLogger("clipmill.train")


class ClipText(NamedTuple):
    """A text, and the key of the clip that it is of. The key is empty for a prompt."""

    clip: str
    text: str


class CaptionCache:
    """The files in `captions/` of a run's output."""

    def __init__(self, run: Folder) -> None:
        self._run = run
        self.refresh()

    def refresh(self) -> None:
        """Look at what the other ranks have written."""
        self._files = retry(partial(caption_files, Storage(str(self._run))), f"listing {self._run}")

    def __contains__(self, digest: str) -> bool:
        return digest in self._files

    def write(self, clip: str, digest: str, tokens: Tensor) -> None:
        """Store the tokens of a clip's caption. Raises OSError."""
        name = caption_file(clip, digest)
        write_file(self._run / name, save({"tokens": tokens.contiguous()}))
        self._files[digest] = name

    def read(self, digest: str) -> Tensor | None:
        """Return the tokens, or None if they must be encoded again."""
        if digest not in self._files:
            return None
        name = self._files[digest]
        try:
            return load(read_file(self._run / name))["tokens"]
        except FileNotFoundError, SafetensorError, KeyError:
            log.warning("%s is missing or damaged, so its caption is encoded again", self._run / name)
            remove_files(self._run, [self._files.pop(digest)])
            return None


class CachedTextEncoder(Protocol):
    """A text encoder that is too large to stay beside the network, unless it must."""

    def store(self, texts: Sequence[ClipText], cache: CaptionCache, device: torch.device, dtype: torch.dtype) -> None:
        """Encode those texts that the cache lacks, read from it from now on, and leave memory."""

    def keep_on(self, device: torch.device, dtype: torch.dtype) -> None:
        """Stay on the device, for more captions than can be stored."""


# ----------------------------------------------------------------------------------------------------------------------
# Every text that a stage can give its model, so that each can be encoded once, before training.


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

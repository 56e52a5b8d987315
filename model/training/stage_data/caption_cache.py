"""A run's captions, encoded once for all ranks and stages. Like latents, each is keyed by what it was made of."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, Protocol

import torch
from safetensors import SafetensorError
from safetensors.torch import load, save
from torch import Tensor

from curation.dataset.storage import Storage
from curation.runs.captions import caption_file, caption_files
from model.data.faults import retry
from model.training._output import Folder, read_file, remove_files, write_file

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
        except (FileNotFoundError, SafetensorError, KeyError):
            log.warning("%s is missing or damaged, so its caption is encoded again", self._run / name)
            remove_files(self._run, [self._files.pop(digest)])
            return None


class CachedTextEncoder(Protocol):
    """A text encoder that is too large to stay beside the network, unless it must."""

    def store(self, texts: Sequence[ClipText], cache: CaptionCache, device: torch.device, dtype: torch.dtype) -> None:
        """Encode those texts that the cache lacks, read from it from now on, and leave memory."""

    def keep_on(self, device: torch.device, dtype: torch.dtype) -> None:
        """Stay on the device, for more captions than can be stored."""

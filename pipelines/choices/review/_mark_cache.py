"""`cache/marks.json`: the templates of recurring marks and where they were found. No video is searched twice."""

import base64
import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import numpy as np
import pyarrow as pa

from curation.decisions.clip_ids import id_numbers
from curation.scorers.overlays.bars import Box
from curation.scorers.overlays.recurring import Template
from curation.stored_records import parse_record
from pipelines.catalog.dataset import Dataset

FILE = "cache/marks.json"


def numbers_of(clip_ids: Iterable[str]) -> np.ndarray:
    """Return the numbers that stand for these clips, 8 bytes each."""
    return id_numbers(pa.chunked_array([list(clip_ids)], pa.string()))


@dataclass
class MarkCache:
    """The result of a search. Clips are given by `numbers_of`.

    Attributes:
        examples: the clips that the templates may have been learned from.
        showing: for each template, the clips that show it.
    """

    searched: np.ndarray = field(default_factory=partial(numbers_of, ()))
    examples: np.ndarray = field(default_factory=partial(numbers_of, ()))
    templates: list[Template] = field(default_factory=list)
    showing: list[np.ndarray] = field(default_factory=list)


def read_cache(dataset: Dataset) -> MarkCache:
    """Return an empty cache if the file is missing or damaged. Raises NewerFormat."""
    try:
        saved = parse_record(dict, dataset.storage.read(FILE), dataset.storage.url(FILE))
        templates = [
            Template(np.array(detail, np.float32), Box(*box), tuple(shape), scenes)
            for detail, box, shape, scenes in saved["templates"]
        ]
        examples = _decoded(saved["examples" if "examples" in saved else "searched"])
        return MarkCache(_decoded(saved["searched"]), examples, templates, list(map(_decoded, saved["showing"])))
    except (FileNotFoundError, ValueError, KeyError, TypeError):
        return MarkCache()


def write_cache(dataset: Dataset, cache: MarkCache) -> None:
    """Store the cache. A read-only dataset is searched each time."""
    saved = {
        "searched": _encoded(cache.searched),
        "examples": _encoded(cache.examples),
        "templates": [each._replace(detail=each.detail.astype(int).tolist()) for each in cache.templates],
        "showing": list(map(_encoded, cache.showing)),
    }
    with suppress(PermissionError):
        dataset.storage.write(FILE, json.dumps(saved, separators=(",", ":")).encode())


def _encoded(numbers: np.ndarray) -> str:
    return base64.b64encode(numbers.astype("<u8").tobytes()).decode()


def _decoded(saved: str | list[str]) -> np.ndarray:
    """Releases up to 0.7 listed whole ids."""
    return numbers_of(saved) if isinstance(saved, list) else np.frombuffer(base64.b64decode(saved), "<u8")

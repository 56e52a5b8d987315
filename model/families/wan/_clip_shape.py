"""The videos that a model or a LoRA was trained on, as a file beside its weights."""

from __future__ import annotations

import json
import math
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from curation.stored_records import DamagedRecord, parse_record
from model.errors import ModelDirectoryError

_FILE = "clip_shape.json"


@dataclass(frozen=True)
class ClipShape:
    """The videos that a model was last trained on."""

    frames: int
    height: int
    width: int
    fps: float

    def save(self, folder: Path) -> None:
        (folder / _FILE).write_text(json.dumps(asdict(self), indent=1) + "\n")

    @classmethod
    def load(cls, folder: Path) -> ClipShape | None:
        """Return what the trainer has noted beside a model or a LoRA, if it has."""
        path = folder / _FILE
        try:
            return parse_record(cls, path.read_bytes(), path) if path.is_file() else None
        except DamagedRecord as error:
            raise ModelDirectoryError(f"{error}; restore it, or delete it") from error

    def with_aspect(self, aspect: float, multiple: int) -> ClipShape:
        """Return the shape of about the same area whose width over its height is `aspect`."""
        area = self.height * self.width
        height = max(1, round(math.sqrt(area / aspect) / multiple)) * multiple
        width = max(1, round(math.sqrt(area * aspect) / multiple)) * multiple
        return replace(self, height=height, width=width)

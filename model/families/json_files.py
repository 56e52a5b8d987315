"""The JSON files of a model directory in diffusers' layout."""

from pathlib import Path
from typing import Any

from curation.stored_records import DamagedRecord, parse_record
from model.errors import ModelDirectoryError


def read_json(path: Path) -> dict[str, Any]:
    """Return a file's JSON object. Raises ModelDirectoryError."""
    try:
        return parse_record(dict, path.read_bytes(), path)
    except (FileNotFoundError, DamagedRecord) as error:
        raise ModelDirectoryError(f"{path} is missing or damaged; download the model again") from error

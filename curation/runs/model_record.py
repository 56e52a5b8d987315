"""How a LoRA or a model was made. A LoRA has this in its file's metadata, and a model's folder as a file of its own.

Results get published, so the record holds no path. The pages read it too, and so this module needs no PyTorch.
"""

import json
import shutil
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, Any

from curation.stored_records import parse_record

_FILE, _KEY = "clipmill_record.json", "clipmill_record"
_LORA_FILES = ("pytorch_lora_weights.safetensors", "adapter_model.safetensors", "model.safetensors")
_METADATA = "__metadata__"
_LENGTH_BYTES = 8  # a safetensors file begins with the length of its header, which is JSON
_LONGEST_HEADER_BYTES = 16 << 20  # that of a LoRA of 14 B has about 100 kB


@dataclass(frozen=True)
class ModelRecord:
    """A result's own account of its training.

    Attributes:
        base_model: the name of the folder or file that it was trained on.
        architecture: the published model that this is built like, if its family tells several apart.
        settings: the stage's other keys that decide what is learned.
    """

    base_model: str
    architecture: str
    task: str
    expert: str | None
    trigger_word: str
    frames: int
    height: int
    width: int
    fps: float
    step: int
    validation_seed: int
    settings: dict[str, Any] = field(default_factory=dict)

    def write(self, folder: Path, *, is_lora: bool) -> None:
        """Add the record to a result that is still being written."""
        text = json.dumps(asdict(self), sort_keys=True)
        if is_lora and (file := _lora_file(folder)):
            _add_metadata(file, text)
        else:
            (folder / _FILE).write_text(text + "\n")


def read_record(path: Path) -> ModelRecord | None:
    """Return the record of a LoRA's file or folder, or of a model's folder. Raises DamagedRecord and OSError."""
    if (path / _FILE).is_file():
        return parse_record(ModelRecord, (path / _FILE).read_bytes(), path / _FILE)
    file = path if path.is_file() else _lora_file(path)
    if file is None:
        return None
    with file.open("rb") as opened:
        try:
            text = _read_header(opened)[_METADATA][_KEY]
        except ValueError, KeyError, TypeError, RecursionError:  # whoever reads its weights says if it is damaged
            return None
    return parse_record(ModelRecord, str(text), f"the record in {file}")


def loras_in(path: Path) -> list[Path]:
    """Return the LoRAs that a path stands for: itself, or one for each expert if it is a download of both."""
    found = sorted([*path.glob("[0-9][0-9]-*/lora"), *path.glob("[0-9][0-9]-*/steps/step-*")])
    is_download = len(found) == len({each.relative_to(path).parts[0] for each in found}) == 2
    return found if is_download else [path]


def _lora_file(folder: Path) -> Path | None:
    return next((folder / name for name in _LORA_FILES if (folder / name).is_file()), None)


def _read_header(file: IO[bytes]) -> Any:
    length = int.from_bytes(file.read(_LENGTH_BYTES), "little")
    return json.loads(file.read(length)) if length <= _LONGEST_HEADER_BYTES else {}


def _add_metadata(file: Path, text: str) -> None:
    """The keys are sorted, so that the same weights give the same bytes."""
    part = file.with_suffix(".part")
    with file.open("rb") as old, part.open("wb") as new:
        header = _read_header(old)
        header[_METADATA] = {"format": "pt", **header.get(_METADATA, {}), _KEY: text}
        encoded = json.dumps(header, sort_keys=True, separators=(",", ":")).encode()
        encoded += b" " * (-len(encoded) % _LENGTH_BYTES)  # the tensors stay aligned
        new.write(len(encoded).to_bytes(_LENGTH_BYTES, "little") + encoded)
        shutil.copyfileobj(old, new)
    part.replace(file)

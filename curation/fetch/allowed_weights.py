"""Check a model's files against the allowed inputs. Other libraries open them, so all are checked beforehand."""

import json
from pathlib import Path

from curation.fetch.input_policy import InputPolicy


def check_weight_files(place: str, policy: InputPolicy) -> None:
    """Raise Forbidden unless the file or folder is allowed, with its parts' files and those that an index names."""
    policy.check(place)
    for pattern in ("*", "*/*"):
        for path in Path(place).glob(pattern):
            policy.check(str(path))
            if path.match("*.index*.json"):
                for file in _indexed_files(path):
                    policy.check(str(file))


def _indexed_files(index: Path) -> set[Path]:
    try:
        return {index.parent / name for name in json.loads(index.read_bytes())["weight_map"].values()}
    except (OSError, ValueError, KeyError, TypeError, AttributeError):  # loading the model says what is wrong
        return set()

"""Read a job spec from YAML, with errors that name the key."""

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, get_args

from pydantic import (
    ValidationError,
)

from curation import data_files
from curation.fetch.location import local_path
from curation.fetch.passwords import recalled_in_spec
from curation.lists.as_written import fault, fitted, shown
from curation.storage.storage import Storage
from curation.url_secrets import PublicError
from pipelines.catalog.migrations.run import FORMAT_FILE, read_migrated
from pipelines.spec._job import Spec


class SpecError(PublicError):
    """A spec that cannot be run. One line per fault: the key's path, what is wrong, what would be right.

    Attributes:
        faults: what is wrong, by the path of the key.
    """

    def __init__(self, *said: object, faults: Mapping[str, str] | None = None) -> None:
        super().__init__(*said)
        self.faults = dict(faults or {})


def parse_spec(data: Any, where: str) -> Spec:
    """A spec from its YAML data. Raises SpecError with a line per fault; `where` names the file in it."""
    with data_files.naming_odd_spaces(data, SpecError):
        if not isinstance(data, dict):
            raise SpecError(f"{where}: a spec is a mapping of keys, this is {shown(data)}")
        try:
            return Spec.model_validate(fitted(recalled_in_spec(data), json_schema()))
        except ValidationError as error:
            faults = [_fault(each) for each in error.errors()]
            said = [f"{where}: {path}: {text}" if path else f"{where}: {text}" for path, text in faults]
            raise SpecError("; ".join(said), faults=dict(faults)) from None


@cache
def json_schema() -> dict[str, Any]:
    """What a spec may hold, as JSON schema."""
    return Spec.model_json_schema()


def read_spec(path: str | Path) -> Spec:
    """A spec from a YAML file. Raises SpecError when the file or its content is wrong."""
    return parse_spec(read_yaml(path), str(path))


def read_yaml(path: str | Path) -> Any:
    """The data of a YAML file, at a path or a URL. Raises SpecError."""
    local, (folder, _, name) = local_path(str(path)), str(path).rpartition("/")
    try:
        if name == "job.yaml" and _is_dataset(Storage(folder or ".")):
            text = read_migrated(Storage(folder or "."), name)
        else:
            text = Storage(path).read("") if local is None else Path(local).read_bytes()
    except FileNotFoundError:
        raise SpecError(f"{path}: No such file or directory") from None
    except (OSError, ValueError, ImportError) as error:  # the last two: fsspec has no file system for the URL
        raise SpecError(f"{path}: {getattr(error, 'strerror', None) or error}") from None
    return read_yaml_text(text, str(path))


def _is_dataset(folder: Storage) -> bool:
    return folder.exists(FORMAT_FILE) or all(map(folder.exists, ("sources", "clips")))


def read_yaml_text(text: bytes, where: str) -> Any:
    """The data of a YAML text (JSON is YAML too). Raises SpecError; `where` names the text in it."""
    try:
        return data_files.read_yaml(text)
    except ValueError as error:
        raise SpecError(f"{where}: not YAML ({error})") from None


def _fault(error: Any) -> tuple[str, str]:
    """The path of the key that is wrong, and what is wrong with it."""
    path = ".".join(str(part) for part in error["loc"] if part != "[key]")  # pydantic's mark of a bad name
    text = fault(error)
    if error["type"] == "extra_forbidden":
        text += f"; known here: {', '.join(_known_keys(error['loc']))}"
    elif error["type"] == "model_type":
        text = f"takes keys ({', '.join(_known_keys((*error['loc'], '')))}), not {shown(error['input'])}"
    key, colon, rest = text.partition(": ")
    if colon and key.partition(".")[0] in _known_keys((*error["loc"], "")):  # a section says which of its keys is wrong
        path, text = f"{path}.{key}".lstrip("."), rest
    return path, text


def _known_keys(location: tuple[Any, ...]) -> list[str]:
    model: Any = Spec
    for part in location[:-1]:
        if (field := getattr(model, "model_fields", {}).get(part)) is not None:  # else a name in a mapping of sections
            inside = [each for each in get_args(field.annotation) if hasattr(each, "model_fields")]
            model = inside[0] if inside else field.annotation
    return list(getattr(model, "model_fields", {}))

"""The fields of the form for a new job, from the JSON schema of the spec, and the folders that it offers."""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, Literal

from curation.dataset.as_written import resolved
from curation.fetch.input_policy import Forbidden, InputPolicy
from pipelines.spec import json_schema, parse_spec
from pipelines.spec.spec_template import sentences

Kind = Literal["text", "number", "switch", "choice", "lines", "data"]
_LEFT_OUT = ("version", "input.retry_failed")  # a new job has nothing to retry
_FIRST = {
    "input.uris": "Videos",
    "output": "Name",
    "decision.preset": "Filters",
    "clips.min": "Shortest clip",
    "clips.max": "Longest clip",
    "clips.mode": "Cutting",
    "models.profile": "Captions and learned scores",
}
"""The keys that matter to most jobs, with their labels."""
_PROPOSED = {"decision.preset": "clean"}
_SET_BY_PRESET = ("decision.crop", "on_error")
_HERE = {
    "output": "of the job and its dataset folder: letters, digits, and - _ .",
    "resources.cpus": "The most CPUs for this job; empty: its fair share of the cluster",
}
"""What a key means to the service, where that is not what it means on a command line."""
_FOLDERS = 500


@dataclass(frozen=True)
class Field:
    """One field: a key of the spec that holds a value, not further keys.

    Attributes:
        path: dotted, as `--set` writes it.
        kind: data: a value of any shape, written as JSON.
        default: what an empty field means; None where there is none.
        about: what it does, in a sentence.
    """

    path: str
    kind: Kind
    default: Any
    choices: tuple[str, ...] = ()
    required: bool = False
    whole: bool = False
    about: str = ""

    @property
    def section(self) -> str:
        return self.path.rpartition(".")[0]

    @property
    def label(self) -> str:
        return self.path.rpartition(".")[2]

    @property
    def title(self) -> str:
        """Its label in plain words."""
        return _FIRST.get(self.path) or self.label.replace("_", " ").capitalize()

    @property
    def proposed(self) -> str:
        """What the field holds at first. An empty field is not sent, so that presets and profiles can set its key."""
        return _PROPOSED.get(self.path, "")

    @property
    def placeholder(self) -> str:
        """What the field shows while it is empty."""
        if self.path in _SET_BY_PRESET:
            return "from the preset"
        if self.default is None:
            return "default" if self.kind in ("choice", "switch") else ""
        if self.kind == "switch":
            return "default: yes" if self.default else "default: no"
        if self.kind == "choice":
            return f"default: {self.default}"
        return json.dumps(self.default) if self.kind == "data" else str(self.default)


def sections() -> list[tuple[str, list[Field]]]:
    """Those that matter to most jobs, and then the others by the section of the spec that they belong to."""
    every = {field.path: field for field in fields()}
    first = [every.pop(path) for path in _FIRST]
    found: dict[str, list[Field]] = {}
    for field in every.values():
        found.setdefault(field.section, []).append(field)
    return [("", first), *found.items()]


def folders(policy: InputPolicy) -> list[str]:
    """What the service may read: the folders and URLs that it was given, and the folders in them."""
    found = []
    for root in policy.roots:
        found.append(root)
        if "://" not in root and os.path.isdir(root):
            with os.scandir(root) as entries:
                below = (entry.path for entry in entries if entry.is_dir() and not entry.name.startswith("."))
                found += sorted(path for path in islice(below, _FOLDERS) if _allowed(policy, path))
    return found


def _allowed(policy: InputPolicy, path: str) -> bool:
    """Whether it may be read: a link may lead elsewhere."""
    try:
        policy.check(path)
    except Forbidden:
        return False
    return True


def fields() -> list[Field]:
    """All of them, in the order of the spec."""
    schema = json_schema()
    defaults = parse_spec({"input": {"uris": ["x"]}}, "defaults").model_dump(mode="json")
    return list(_of(schema, schema, defaults, "", True))


def _of(schema: Mapping[str, Any], root: Mapping[str, Any], defaults: Any, path: str, required: bool) -> list[Field]:
    found: list[Field] = []
    for name, part in schema["properties"].items():
        here = f"{path}.{name}".lstrip(".")
        if here in _LEFT_OUT:
            continue
        optional = {"type": "null"} in part.get("anyOf", ())  # with keys that count only where there is one of them
        part = resolved(part, root)
        default = defaults.get(name) if isinstance(defaults, dict) else None
        must = here == "output" or (required and name in schema.get("required", []))
        if "properties" in part and not optional:
            found += _of(part, root, default, here, must)
        else:
            field = _field(here, part, None if must else default, must)
            found.append(replace(field, about=_HERE.get(here) or sentences().get(here, "")))
    return found


def _field(path: str, part: Mapping[str, Any], default: Any, required: bool) -> Field:
    if "enum" in part or "const" in part:
        choices = tuple(str(each) for each in part.get("enum", [part.get("const")]))
        return Field(path, "choice", default, choices)
    kind = part.get("type")
    if kind == "boolean":
        return Field(path, "switch", default)
    if kind in ("integer", "number"):
        return Field(path, "number", default, required=required, whole=kind == "integer")
    if kind == "array" and part.get("items", {}).get("type") == "string":
        return Field(path, "lines", "\n".join(default or []), required=required)
    if kind == "string":
        return Field(path, "text", default, required=required)
    return Field(path, "data", default, required=required)

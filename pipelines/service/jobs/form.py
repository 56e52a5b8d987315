"""The fields of the form for a new job, from the JSON schema of the spec, and the folders that it offers."""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, Literal

from curation.fetch.input_policy import Forbidden, InputPolicy
from curation.lists.as_written import resolved
from curation.rules import presets
from pipelines.spec import json_schema, parse_spec

Kind = Literal["text", "number", "switch", "choice", "lines", "data"]
_LEFT_OUT = ("version", "input.retry_failed", "input.replace")  # a new job has nothing to retry or replace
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
_LABELS = {
    "input.column": "List column with the videos",
    "input.path": "Path, built from columns",
    "input.span": "List column with time spans",
    "input.caption": "List column with captions",
    "input.columns": "Other columns to keep",
    "input.sidecars": "Read captions beside the videos",
    "input.fps": "Frame rate of image folders",
    "input.encoding": "Text encoding",
    "input.opt_out": "Videos that opt out of training",
    "cuts.min_confidence": "Minimum confidence",
    "scores.expensive": "Clips that get the expensive scores",
    "scores.text.implementation": "OCR model",
    "scores.text.batch": "Batch size",
    "scores.versions.motion_coarse": "Motion",
    "scores.versions.inspect": "Crops, trims and the default scores",
    "models.roles": "Model for each role",
    "models.chat": "Caption server",
    "models.captioner": "Settings of the local captioner",
    "models.fields": "Labels from the captioner",
    "models.read_once": "One request per clip",
    "models.near_duplicates": "Find near-duplicates",
    "scorers": "Your own scorers",
    "on_error": "Clips that could not be scored",
    "decision.name": "Name of the decision",
    "decision.rules": "Your own filters",
    "shards.write": "Write shards",
    "shards.size": "Size of a shard",
    "shards.clips": "Most clips in a shard",
    "shards.header_crop": "Crop without encoding again",
    "resources.cpus": "Most CPUs",
    "resources.source_cpus": "CPUs for each video worker",
    "resources.source_actors": "Video workers",
    "resources.scorers": "Workers of your own scorers",
    "resources.timeout": "Time limit for a video",
    "resources.memory": "Memory for each worker",
    "resources.attempts": "Attempts for a video",
    "resources.failures_in_a_row": "Stop after failures in a row",
    "resources.segment": "Clips stored together",
}
"""Of the other keys whose names are not plain words."""
_OF_A_POOL = {"cpus": "CPUs for each worker", "gpus": "GPUs for each worker", "actors": "Workers"}
SECTION_TITLES = {
    "": "Job",
    "input": "Reading lists and captions",
    "cuts": "Shot detection",
    "scores.text": "Text detection",
    "scores.versions": "Versions of the scores",
    "resources.inspect": "Workers for the default scores",
    "resources.flow": "Workers for optical flow",
    "resources.captions": "Workers for captions",
    "resources.images": "Workers for image models",
    "resources.speech": "Workers for speech",
}
_PROPOSED = {"decision.preset": presets.DEFAULT}
_SET_BY_PRESET = ("decision.crop", "on_error")
_HERE = {
    "input.uris": "Files, folders or lists of videos, such as a CSV, by their paths or URLs.",
    "output": "It names the job and its dataset. Use A-Z, a-z, 0-9, and - _ .",
    "decision.preset": "clean crops bars and logos, and drops flawed clips and copies. none keeps every clip. "
    "You can change filters later.",
    "clips.min": "Shorter shots give no clip.",
    "clips.max": "Longer shots are split into several clips.",
    "clips.mode": "smart encodes only a clip's ends. keyframe encodes nothing, but loses footage. exact encodes all.",
    "models.profile": "small writes captions and scores on a CPU, and large on a GPU. offline only scores. "
    "paper uses the models of Stable Video Diffusion.",
    "input.path": "In place of one column, a template such as videos/{YoutubeID}.mp4.",
    "input.partition": "With 3/100, the job curates only the third of a hundred parts of the videos.",
    "cuts.detector": "cascade is the most accurate. paper is that of Stable Video Diffusion, and transnetv2 is slow. "
    "adaptive and content are PySceneDetect's. Choose off for videos that are cut already.",
    "models.roles": 'Replaces the models of the profile, as in {"flow": "raft_small", "nsfw": "off"}.',
    "on_error": "Whether such a clip is dropped or kept.",
    "resources.source_cpus": "A video worker finds the cuts of one video, and makes and scores its clips.",
    "resources.cpus": "The most CPUs for this job; empty: its fair share of the cluster",
}
"""What a key means to the service, where that is not what it means on a command line, or needs plainer words."""
_ABOUT_A_POOL = {
    "cpus": "Each worker reserves so many.",
    "gpus": "0.25 is a quarter of one, and 0 is none. With auto, the stages share the available GPUs.",
    "actors": "A number, or a range such as [1, 4] that grows while work waits. auto follows the measured cost.",
}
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
        own = _FIRST.get(self.path) or _LABELS.get(self.path) or _OF_A_POOL.get(self.label)
        return own or self.label.replace("_", " ").capitalize()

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
        description = " ".join(part.get("description", "").replace("`", "").split())
        part = resolved(part, root)
        default = defaults.get(name) if isinstance(defaults, dict) else None
        must = here == "output" or (required and name in schema.get("required", []))
        if "properties" in part and not optional:
            found += _of(part, root, default, here, must)
        else:
            field = _field(here, part, None if must else default, must)
            found.append(replace(field, about=_HERE.get(here) or _ABOUT_A_POOL.get(name) or description))
    return found


def _field(path: str, part: Mapping[str, Any], default: Any, required: bool) -> Field:
    if path == "decision.preset":
        return Field(path, "choice", default, tuple(presets.names()))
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

"""The job spec: what to curate, how, and where to. One YAML file, every key with a default but the input."""

from pipelines.spec._concepts import Concept
from pipelines.spec._job import Spec
from pipelines.spec._models import Chat, ChatRole, Models, Role
from pipelines.spec._reading import SpecError, json_schema, parse_spec, read_spec, read_yaml, read_yaml_text
from pipelines.spec.sections import (
    Actors,
    Clips,
    Cuts,
    Decision,
    Gpus,
    Input,
    Off,
    Resources,
    Scores,
    Shards,
    TextStage,
    Workers,
)

__all__ = [
    "Actors",
    "Chat",
    "ChatRole",
    "Clips",
    "Concept",
    "Cuts",
    "Decision",
    "Gpus",
    "Input",
    "Models",
    "Off",
    "Resources",
    "Role",
    "Scores",
    "Shards",
    "Spec",
    "SpecError",
    "TextStage",
    "Workers",
    "json_schema",
    "parse_spec",
    "read_spec",
    "read_yaml",
    "read_yaml_text",
]

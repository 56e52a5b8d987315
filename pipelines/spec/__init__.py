"""The job spec: what to curate, how, and where to. One YAML file, every key with a default but the input."""

from pipelines.spec._job import Spec
from pipelines.spec._reading import SpecError, json_schema, parse_spec, read_spec, read_yaml, read_yaml_text

__all__ = ["Spec", "SpecError", "json_schema", "parse_spec", "read_spec", "read_yaml", "read_yaml_text"]

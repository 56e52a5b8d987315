"""The types of a spec's quantities, which carry their unit."""

from typing import Annotated

from pydantic import BeforeValidator, PlainSerializer

from curation.lists.quantities import seconds, size_bytes, write_bytes, write_seconds

Seconds = Annotated[float, BeforeValidator(seconds, json_schema_input_type=str), PlainSerializer(write_seconds)]
"""A duration: text with a unit in YAML, seconds in Python."""

Bytes = Annotated[int, BeforeValidator(size_bytes, json_schema_input_type=str), PlainSerializer(write_bytes)]
"""A size: text with a unit in YAML, bytes in Python."""

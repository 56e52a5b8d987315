"""The spec that `clipmill spec template` prints. Its keys, defaults and comments are those of the spec's classes."""

import textwrap
from collections.abc import Iterator
from typing import Any

import yaml
from pydantic import BaseModel

from pipelines.spec._reading import parse_spec

_HEADER = "# A clipmill job. Every key but `input` may be left out; the values here are the defaults."
_WIDTH = 120


def spec_template() -> str:
    spec = parse_spec({"input": {"uris": ["videos/"]}}, "template")
    return "\n".join([_HEADER, *_lines(spec, spec.model_dump(mode="json"), "", set()), ""])


def _lines(section: BaseModel, values: dict[str, Any], indent: str, explained: set[type]) -> Iterator[str]:
    """Yield each key below its description. A section with the keys of an earlier one takes one line."""
    explained.add(type(section))
    comment = f"{indent}# "
    for name, field in type(section).model_fields.items():
        if not indent:
            yield ""
        yield from textwrap.wrap(field.description or "", _WIDTH, initial_indent=comment, subsequent_indent=comment)
        inner = getattr(section, name)
        if isinstance(inner, BaseModel) and type(inner) not in explained:
            yield f"{indent}{name}:"
            yield from _lines(inner, values[name], f"{indent}  ", explained)
        else:
            value = yaml.safe_dump(values[name], default_flow_style=True, sort_keys=False).partition("\n")[0]
            yield f"{indent}{name}: {value}"

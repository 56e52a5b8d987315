"""The keys of a training run's file, and the presets of its stages."""

import dataclasses
from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

from model.training.run_file.config import AUTO, TrainConfig
from model.training.run_file.config_file import field_docs
from model.training.run_file.presets import DOCS, PRESETS
from tests.reference_pages.cells import as_yaml, choices_of, sentence, table

_NOT_A_KEY = "auto"


def keys() -> str:
    """Return a table for the top level, and one for each section."""
    top_level, sections = [], []
    for name, hint in get_type_hints(TrainConfig).items():
        if section := _section_in(hint):
            sections.append(_section(name, list(_rows(section, name))))
        elif name != _NOT_A_KEY:
            top_level.append(_row(TrainConfig, name, name))
    return _section("Top level", top_level) + "".join(sections) + "\n"


def presets() -> str:
    """Return a row for each preset of a stage."""
    rows = []
    for name, stage in PRESETS.items():
        size = f"{stage.frames}x{stage.height}x{stage.width}"
        rows.append([f"`{name}`", DOCS[name], size, f"{stage.steps:,}", f"{stage.global_batch:,}"])
    return table("Preset, Trains, Frames x height x width, Steps, Batch", rows)


def _section(heading: str, rows: list[list[str]]) -> str:
    return f"\n## {heading}\n\n{table('Key, Default, Meaning', rows)}"


def _rows(section: type, above: str) -> Iterator[list[str]]:
    for name, hint in get_type_hints(section).items():
        key = f"{above}.{name}"
        row = _row(section, name, key)
        inner = _section_in(hint)
        if inner and not any(field_docs(inner).values()):  # it repeats keys of the run, which are described there
            names = ", ".join(f"`{each}`" for each in field_docs(inner))
            row[-1] += f" It takes {names}."
            inner = None
        yield row
        if inner:
            yield from _rows(inner, key)


def _row(section: type, name: str, key: str) -> list[str]:
    meaning = sentence(field_docs(section)[name])
    if choices := choices_of(get_type_hints(section)[name]):
        listed = ", ".join(f"`{each}`" for each in choices)
        meaning += f" One of {listed}."
    return [f"`{key}`", _default(section, name, key), meaning]


def _default(section: type, name: str, key: str) -> str:
    if name in AUTO.get(key.rpartition(".")[0], ()):
        return "`auto`"
    (field,) = (each for each in dataclasses.fields(section) if each.name == name)
    if field.default_factory is not dataclasses.MISSING:
        return f"`{as_yaml(field.default_factory())}`"
    if field.default is dataclasses.MISSING:
        return "required"
    return f"`{as_yaml(field.default)}`"


def _section_in(hint: Any) -> type | None:
    """Return the dataclass of a hint such as `LoraConfig | None` or `tuple[StageConfig, ...]`."""
    if dataclasses.is_dataclass(hint):
        return hint
    return next(filter(None, map(_section_in, get_args(hint))), None)

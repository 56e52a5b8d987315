"""What the manual lets a program name: commands, routes, keys and the Python API. `documented.txt` explains the words.

python -m tests.stored.documented           # rewrites that list for a new release
"""

import contextlib
import dataclasses
import inspect
import itertools
import pkgutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click
from fastapi import FastAPI
from fastapi.routing import iter_route_contexts
from pydantic import TypeAdapter
from starlette.routing import BaseRoute, Mount

import clipmill
from curation.dataset.schema import SCORES
from curation.rules import presets
from curation.weights.implementations import IMPLEMENTATIONS, PROFILES
from model.training.run_file.config import TrainConfig
from model.training.run_file.presets import PRESETS
from pipelines.commands.main import main
from pipelines.spec import Spec
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service
from tests.reference_pages.cells import attribute_docs
from tests.reference_pages.python_api import members

LIST = Path(__file__).with_name("documented.txt")
_OUTSIDE_THE_API = ("model.", "curation.")
"""The manual shows only some parameters of such names, so their lines are written manually."""

Line = tuple[str, list[str]]
"""A name, and the words for what it takes."""


def listed() -> dict[str, list[str]]:
    """Return what the last release documented."""
    lines = [line.partition(":") for line in LIST.read_text().splitlines() if not line.startswith("#")]
    return {name: words.split() for name, _, words in lines}


def offered() -> dict[str, list[str]]:
    """Return what the code offers today."""
    commands = _commands(click.Context(main, info_name="clipmill"))
    keys = [*_keys("spec", Spec), *_keys("run", TrainConfig)]
    return dict([*commands, *_api_routes(), *keys, *_named_values(), *_python_api(), *_other_python_names()])


def rewrite() -> None:
    header = [line for line in LIST.read_text().splitlines() if line.startswith("#")]
    manual = {name: words for name, words in listed().items() if name.startswith(_OUTSIDE_THE_API)}
    lines = [" ".join([f"{name}:", *words]) for name, words in (offered() | manual).items()]
    LIST.write_text("\n".join([*header, *lines, ""]))


def _word(name: str, is_required: bool) -> str:
    return f"{name}!" if is_required else name


def _commands(context: click.Context) -> Iterator[Line]:
    command = context.command
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    words = [_word(f"@{place}", each.required) for place, each in enumerate(arguments, 1)]
    words += ["*" for each in arguments if each.nargs == -1]
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            value = "" if option.is_flag or option.count else "=" + "|".join(getattr(option.type, "choices", ()))
            words += [_word(flag + value, option.required) for flag in [*option.opts, *option.secondary_opts]]
    yield context.command_path, words
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            if not below.hidden:
                yield from _commands(click.Context(below, context, name))


def _api_routes() -> list[Line]:
    """The other routes serve only the dashboard's own pages."""
    with tempfile.TemporaryDirectory() as folder:
        routes = routes_of(Service(Path(folder), FakeRay()).http.app)
    return [(route, words) for route, words in routes.items() if " /api/" in route]


def routes_of(app: FastAPI) -> dict[str, list[str]]:
    """Return every route, such as `GET /api/jobs`, with its query parameters; also those of mounted applications."""
    return dict(_routes(app.routes))


def _routes(routes: Sequence[BaseRoute]) -> Iterator[Line]:
    for route in iter_route_contexts(routes):
        if isinstance(route.original_route, Mount):
            yield from _routes(route.original_route.routes)  # the dashboard's, at the root
        elif not route.path.startswith("/_nicegui"):
            query = route.dependant.query_params if hasattr(route, "dependant") else []
            for method in sorted((route.methods or set()) - {"HEAD"}):
                yield f"{method} {route.path}", [_word(each.alias, each.field_info.is_required()) for each in query]


def _keys(name: str, model: type) -> Iterator[Line]:
    """Yield a line for each section of a file. Which keys must be given is decided by code, and not by the schema."""
    root = TypeAdapter(model).json_schema()

    def alternatives(schema: dict[str, Any]) -> list[dict[str, Any]]:
        if "$ref" in schema:
            return alternatives(root["$defs"][schema["$ref"].rpartition("/")[2]])
        inner = [schema.get("items"), schema.get("additionalProperties"), *schema.get("anyOf", [])]
        inner = [each for each in inner if isinstance(each, dict)]
        return list(itertools.chain(*map(alternatives, inner))) or [schema]

    def section(path: str, schema: dict[str, Any]) -> Iterator[Line]:
        words = []
        for key, value in schema["properties"].items():
            choices = []
            for each in alternatives(value):
                choices += each.get("enum", [each["const"]] if "const" in each else [])
                if "properties" in each:
                    yield from section(f"{path}.{key}", each)
            words.append(f"{key}={'|'.join(map(str, choices))}")
        yield path, words

    return section(name, root)


def _named_values() -> Iterator[Line]:
    """Yield the names that a key or a flag can take, where no type lists them."""
    yield "scores", [score.name for score in SCORES]
    yield "presets", list(presets.names())
    yield "presets of stages", list(PRESETS)
    yield "profiles", list(PROFILES)
    for role, implementations in IMPLEMENTATIONS.items():
        yield f"role {role}", list(implementations)


def _python_api() -> Iterator[Line]:
    for name in dir(clipmill):
        value = getattr(clipmill, name)
        if not inspect.isclass(value) or dataclasses.is_dataclass(value):
            yield f"clipmill.{name}", _parameters(value)
        else:
            yield f"clipmill.{name}", list(attribute_docs(value))
        if inspect.isclass(value):
            for member_name, member in members(value).items():
                yield f"clipmill.{name}.{member_name}", _parameters(member)


def _other_python_names() -> Iterator[Line]:
    for name in listed():
        if name.startswith(_OUTSIDE_THE_API):
            with contextlib.suppress(ImportError, AttributeError):  # the test names what is gone
                yield name, _parameters(pkgutil.resolve_name(name))


def _parameters(value: Any) -> list[str]:
    if not callable(value):
        return []
    parameters = [each for each in inspect.signature(value).parameters.values() if each.name != "self"]
    words = []
    for place, each in enumerate(parameters, 1):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            words.append("*" if each.kind == each.VAR_POSITIONAL else "**")
        elif not each.name.startswith("_"):
            name = each.name if each.kind == each.KEYWORD_ONLY else f"{each.name}@{place}"
            words.append(_word(name, each.default is each.empty))
    return words


if __name__ == "__main__":
    rewrite()

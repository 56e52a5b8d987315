"""Lists what a program written against Clipmill may name: modules, functions, classes, commands, HTTP routes.

    python -m tests.stored.list_names > tests/stored/COMMIT.json

A name is public if it has no leading underscore, and belongs to the module that defines it; a package also offers what
its `__all__` says, with the members of the classes that it takes from its private modules.
`tests/stored/test_names.py` compares the list of a release with the code of today.
"""

import ast
import importlib
import inspect
import json
import logging
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

import click
from fastapi import FastAPI
from fastapi.routing import iter_route_contexts
from starlette.routing import BaseRoute, Mount

PACKAGES = ("clipmill", "curation", "workers", "pipelines", "model")
SPOKEN = {"__call__", "__enter__", "__getitem__", "__iter__", "__len__"}
"""Special methods that a program uses without naming them."""

Entry = dict[str, Any]
"""What is known of a name: `positional` and `keyword` parameters, and for an option what it `takes` and its `choices`.
Nothing is known of a constant."""


def main() -> None:
    """Print the list of this checkout as JSON, a line for each name."""
    sections = {"modules": modules(), "commands": commands(), "routes": routes()}
    lines = [f'"release": {json.dumps(release())}']
    for section, entries in sections.items():
        inside = ",\n".join(f"  {json.dumps(name)}: {json.dumps(entries[name])}" for name in sorted(entries))
        lines.append(f"{json.dumps(section)}: {{\n{inside}\n}}")
    print("{\n" + ",\n".join(lines) + "\n}")


def release() -> str:
    """The commit of this checkout."""
    command = ["git", "rev-parse", "--short=7", "HEAD"]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


# ---- Python ----------------------------------------------------------------------------------------------------------


def modules() -> dict[str, Entry]:
    """Every public module, and in it every public name: `pipelines.dataset`, `pipelines.dataset:Dataset.clips`."""
    found: dict[str, Entry] = {}
    for module in _public_modules():
        found[module.__name__] = {}
        for name in _defined(module):
            value = getattr(module, name)
            found[f"{module.__name__}:{name}"] = describe(value)
            if inspect.isclass(value) and (value.__module__ == module.__name__ or _is_internal(value)):
                for member in _members(value):
                    found[f"{module.__name__}:{name}.{member}"] = describe_member(value, member)
    return found


def _public_modules() -> Iterator[ModuleType]:
    """By their files: `pkgutil` would not look into a folder without `__init__.py`, such as the trainer's."""
    for package in PACKAGES:
        folder = Path(importlib.import_module(package).__path__[0])
        for file in sorted(folder.rglob("*.py")):
            parts = file.relative_to(folder.parent).with_suffix("").parts
            parts = parts[:-1] if parts[-1] == "__init__" else parts
            if not any(part.startswith("_") for part in parts):
                yield importlib.import_module(".".join(parts))


def _defined(module: ModuleType) -> list[str]:
    """Public names that the module itself defines or offers. What it imports for its own use is not among them."""
    imported = {
        alias.asname or alias.name.partition(".")[0]
        for node in ast.walk(ast.parse(inspect.getsource(module)))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    }
    own = {name for name in vars(module) if not name.startswith("_")} - imported
    own = {name for name in own if not isinstance(getattr(module, name), ModuleType | logging.Logger | TypeVar)}
    return sorted(own | set(getattr(module, "__all__", ())))


def _is_internal(cls: type) -> bool:
    """Whether the class is ours and is defined under a private name, so that its own module does not list it."""
    parts = [*cls.__module__.split("."), cls.__name__]
    return parts[0] in PACKAGES and any(part.startswith("_") for part in parts)


def _members(cls: type) -> list[str]:
    """Public methods, attributes and fields that the class defines, or inherits from an internal class."""
    found = set()
    for owner in [cls, *filter(_is_internal, inspect.getmro(cls))]:
        names = vars(owner).keys() | inspect.get_annotations(owner).keys()
        found |= {name for name in names if not name.startswith("_")} - {"model_config"}  # pydantic's
        found |= {name for name in SPOKEN & names if callable(vars(owner)[name])}
    return sorted(found)


def describe(value: Any) -> Entry:
    """The parameters of a function or class; nothing for a constant."""
    return _parameters(value) if inspect.isroutine(value) or inspect.isclass(value) else {}


def describe_member(cls: type, name: str) -> Entry:
    """The parameters of a method as its caller gives them; nothing for an attribute."""
    defined = inspect.getattr_static(cls, name, None)
    if not inspect.isroutine(defined):
        return {}
    found = _parameters(getattr(cls, name))
    if inspect.isfunction(defined):
        del found["positional"][:1]  # self
    return found


def _parameters(function: Any) -> Entry:
    """Names by how they may be given; those that may be left out end with "="."""
    found: Entry = {"positional": []}
    try:
        signature = inspect.signature(function)
    except (ValueError, TypeError):  # written in C
        return found
    for each in signature.parameters.values():
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            found.setdefault("any", []).append("*" if each.kind == each.VAR_POSITIONAL else "**")
        else:
            kind = "keyword" if each.kind == each.KEYWORD_ONLY else "positional"
            found.setdefault(kind, []).append(each.name + ("" if each.default is each.empty else "="))
    return found


# ---- command line ----------------------------------------------------------------------------------------------------


def commands() -> dict[str, Entry]:
    """Every command with its parameters, and what each option takes: `clipmill curate`, `clipmill curate --set`."""
    from pipelines.commands.main import main as clipmill

    return dict(_commands("clipmill", clipmill, click.Context(clipmill)))


def _commands(name: str, command: click.Command, context: click.Context) -> Iterator[tuple[str, Entry]]:
    entry: Entry = {"positional": []}
    for each in command.params:
        optional = "" if each.required else "="
        if isinstance(each, click.Option):
            for spelling in [*each.opts, *each.secondary_opts]:
                entry.setdefault("keyword", []).append(spelling + optional)
                yield f"{name} {spelling}", _option(each)
        else:
            entry["positional"].append(f"{each.name}{'...' if each.nargs != 1 else ''}{optional}")
    yield name, entry
    if isinstance(command, click.Group):
        for below in command.list_commands(context):
            subcommand = command.get_command(context, below)
            assert subcommand is not None
            yield from _commands(f"{name} {below}", subcommand, click.Context(subcommand, parent=context))


def _option(option: click.Option) -> Entry:
    entry: Entry = {"takes": "nothing" if option.is_flag or option.count else f"{option.nargs} value"}
    if option.multiple:
        entry["takes"] += ", repeatedly"
    if isinstance(option.type, click.Choice):
        entry["choices"] = sorted(str(choice) for choice in option.type.choices)
    return entry


# ---- HTTP ------------------------------------------------------------------------------------------------------------


def routes() -> dict[str, Entry]:
    """Every route of the service and its dashboard, with the query parameters it declares: `GET /api/jobs`."""
    from curation.fetch.input_policy import InputPolicy
    from pipelines.job.cluster.ray_jobs import RayJobs
    from pipelines.service.app import create_app
    from pipelines.service.jobs import Jobs

    with tempfile.TemporaryDirectory() as folder:
        app = create_app(Jobs(folder, RayJobs(), InputPolicy.of([])), None)
    return routes_of(app)


def routes_of(app: FastAPI) -> dict[str, Entry]:
    """Every route of an application, also of those that it mounts."""
    return dict(_routes(app.routes))


def _routes(found: Sequence[BaseRoute]) -> Iterator[tuple[str, Entry]]:
    for route in iter_route_contexts(found):
        if isinstance(route.original_route, Mount):
            yield from _routes(route.original_route.routes)  # the dashboard's, at the root
        elif not route.path.startswith("/_nicegui"):
            declared = route.dependant.query_params if hasattr(route, "dependant") else []
            query = [each.alias + ("" if each.field_info.is_required() else "=") for each in declared]
            for method in (route.methods or set()) - {"HEAD"}:
                yield f"{method} {route.path}", {"keyword": query} if query else {}


if __name__ == "__main__":
    main()

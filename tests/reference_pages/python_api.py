"""What `import clipmill` offers: signatures and docstrings as Markdown."""

import dataclasses
import inspect
import re
import textwrap
from collections.abc import Callable, Iterator
from typing import Any

import clipmill
from tests.reference_pages.cells import attribute_docs, sentence, table

_SECTION = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:    .*\n?)+)", re.M)
_ENTRY = re.compile(r"^    (\S[^:\n]*): (.*(?:\n {8}.*)*)", re.M)
_FIRST_COLUMN = {"Args": "Argument", "Attributes": "Attribute", "Raises": "Raises"}
_LONGEST_LINE = 84
_PACKAGES = ("curation.", "pipelines.", "model.")
_FIRST = ("curate", "open", "score", "merge", "remove", "prune", "Clips", "Clip", "Scorer")
_INTERNAL = re.compile(r"\w+\._.*|Column\..*|Clips\.(current|dataset)")
"""Members that only Clipmill's own packages use. What the manual names is a promise."""


def all_names() -> str:
    """Return a section for each function and class, and a table of the exceptions."""
    functions, classes, exceptions = [], [], []
    for name in dict.fromkeys([*_FIRST, *clipmill.__all__, *dir(clipmill)]):
        offered = getattr(clipmill, name)
        if not inspect.isclass(offered):
            functions.append(f"## clipmill.{name}\n\n{_function(name, offered)}")
        elif issubclass(offered, Exception):
            exceptions.append([f"`{name}`", sentence(inspect.getdoc(offered).partition("\n\n")[0])])
        else:
            classes.append(f"## {name}\n\n" + "".join(_class(offered)))
    return "".join(["\n", *functions, *classes, "## Exceptions\n\n", table("Exception, Meaning", exceptions), "\n"])


def _class(offered: type) -> Iterator[str]:
    if dataclasses.is_dataclass(offered):
        yield _signature(offered.__name__, offered)
    yield _docstring(offered)
    if attributes := _class_attributes(offered):
        yield table("Attribute, Default, Meaning", attributes) + "\n"
    for name, member in members(offered).items():
        yield f"### {offered.__name__}.{name}\n\n"
        if isinstance(member, property):
            yield _docstring(member)
        else:
            yield _function(name, member)


def _class_attributes(offered: type) -> list[list[str]]:
    """Return the attributes that a subclass sets. Those of a dataclass are in its signature and docstring."""
    if dataclasses.is_dataclass(offered):
        return []
    rows = []
    for name, doc in attribute_docs(offered).items():
        default = f"`{getattr(offered, name)!r}`" if hasattr(offered, name) else "required"
        rows.append([f"`{name}`", default, sentence(doc)])
    return rows


def members(offered: type) -> dict[str, Any]:
    """Return the public methods and properties, without those that it inherits from Python's own classes."""
    found = {}
    for base in reversed(offered.__mro__):
        if base.__module__.startswith(_PACKAGES):
            found |= vars(base)
    public = {name: each for name, each in found.items() if not _INTERNAL.fullmatch(f"{offered.__name__}.{name}")}
    return {name: each for name, each in public.items() if inspect.isfunction(each) or isinstance(each, property)}


def _function(name: str, function: Callable[..., Any]) -> str:
    return _signature(name, function) + _docstring(function)


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Types are left out: most are aliases that a user cannot import, and the docstrings say what fits."""
    parameters = []
    for each in inspect.signature(function).parameters.values():
        if each.name != "self" and not each.name.startswith("_"):
            parameters.append(each.replace(annotation=inspect.Parameter.empty))
    line = name + str(inspect.Signature(parameters)).replace("<factory>", "...")
    lines = textwrap.fill(line, _LONGEST_LINE, subsequent_indent="    ", break_on_hyphens=False)
    return f"```python\n{lines}\n```\n\n"


def _docstring(documented: object) -> str:
    return _SECTION.sub(_docstring_section, inspect.getdoc(documented) or "").strip() + "\n\n"


def _docstring_section(section: re.Match[str]) -> str:
    heading, body = section.groups()
    if heading not in _FIRST_COLUMN:
        return f"**{heading}:** {sentence(body)}\n"
    rows = [[f"`{name}`", sentence(text)] for name, text in _ENTRY.findall(body)]
    return table(f"{_FIRST_COLUMN[heading]}, Meaning", rows)

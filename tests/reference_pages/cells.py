"""Markdown tables, and what their cells say of a key: its description, its default and its choices."""

import ast
import inspect
import itertools
import json
import re
import types
from collections.abc import Iterable
from typing import Annotated, Any, Literal, Union, get_args, get_origin

Rows = Iterable[Iterable[str]]


def table(header: str, rows: Rows) -> str:
    names = header.split(", ")
    lines = [names, ["---"] * len(names), *rows]
    return "".join(f"| {' | '.join(cell.replace('|', '&#124;') for cell in line)} |\n" for line in lines)


def attribute_docs(model: type) -> dict[str, str]:
    body = ast.parse(inspect.getsource(model)).body[0].body
    return {
        ast.unparse(field.target): after.value.value
        for field, after in itertools.pairwise(body)
        if isinstance(field, ast.AnnAssign) and isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant)
    }


def choices_of(annotation: Any) -> list[Any]:
    """All that a key can be; empty where that is open."""
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        return choices_of(parts[0])
    if origin in (Union, types.UnionType):
        found = [choices_of(each) for each in parts if each is not type(None)]
        return [choice for each in found for choice in each] if all(found) else []
    return list(parts) if origin is Literal else []


def as_yaml(value: Any) -> str:
    return value if isinstance(value, str) and value else re.sub(r"\.0\b", "", json.dumps(value))


def sentence(text: str) -> str:
    text = " ".join(text.split())
    return text + "." * (bool(text) and not text.endswith("."))

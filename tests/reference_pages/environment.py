"""The environment variables that the code reads."""

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

from tests.reference_pages.cells import table

_ROOT = Path(__file__).parents[2]
_PACKAGES = ("clipmill", "curation", "workers", "pipelines", "model")
_OURS = re.compile(r"CLIPMILL_[A-Z_]+")
_ROW = re.compile(r"^\| (`[A-Z]\w+`(?:, `\w+`)*) \| (.*) \|$", re.M)


def variables(old: str, page: str) -> str:
    """The code decides which rows there are. A row's text is edited in the page; a new row names the file.

    A variable that the page names in another place gets no row.
    """
    read = _read_by_the_code()
    rows = {names: text for names, text in _ROW.findall(old) if set(re.findall(r"\w+", names)) <= read.keys()}
    named = page.replace(old, "") + table("Variable, Meaning", rows.items())
    for name, file in read.items():
        if f"`{name}`" not in named:
            rows[f"`{name}`"] = f"Read in `{file}`."
    return table("Variable, Meaning", sorted(rows.items()))


@functools.cache
def _read_by_the_code() -> dict[str, str]:
    """Return the first file that reads each variable."""
    found: dict[str, str] = {}
    for package in _PACKAGES:
        for path in sorted(_ROOT.glob(f"{package}/**/*.py")):
            source = path.read_text()
            if re.search(r"os\.environ|getenv|envvar|CLIPMILL_", source):
                for name in names_read(source):
                    found.setdefault(name, path.relative_to(_ROOT).as_posix())
    return found


def names_read(source: str) -> Iterator[str]:
    """Yield the variables that a module reads, and Clipmill's own wherever it names them."""
    module = ast.parse(source)
    constants = {}
    for statement in module.body:
        if isinstance(statement, ast.Assign) and isinstance(statement.value, ast.Constant):
            constants[ast.unparse(statement.targets[0])] = statement.value.value
    for node in ast.walk(module):
        match _key_read(node):
            case ast.Constant(value=str(name)):
                yield name
            case ast.Name(id=constant) if constant in constants:
                yield constants[constant]
        if isinstance(node, ast.Constant) and _OURS.fullmatch(str(node.value)):
            yield node.value


def _key_read(node: ast.AST) -> ast.expr | None:
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Attribute(attr="environ"), attr="get"), args=[key, *_]):
            return key
        case ast.Call(func=ast.Attribute(attr="getenv"), args=[key, *_]):
            return key
        case ast.Subscript(value=ast.Attribute(attr="environ"), slice=key, ctx=ast.Load()):
            return key
        case ast.Compare(left=key, comparators=[ast.Attribute(attr="environ")]):
            return key
        case ast.keyword(arg="envvar", value=key):
            return key
    return None

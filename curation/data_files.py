"""YAML and JSON that people write, read strictly: what could be understood in two ways is refused.

Both formats allow a key once, and their usual readers let the last one win without a word: half of a spec is gone then.
"""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import yaml

from curation import bounded_json
from curation.url_secrets import without_secrets

_LOADER: type[yaml.SafeLoader] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_DEPTH = 32  # nothing that is read here needs a tenth of it, and readers that call themselves have an end
_ALIASED_CHARACTERS, _ALIASED_TIMES = 1_000_000, 20  # whichever is more: stages may share a long list of shards
_FENCES = ("```", "~~~")
_COMMENT = re.compile(r"(^|[ \t])#.*")
_NON_BREAKING = "[\u00a0\u2007\u202f]"
_MISPLACED_SPACE = re.compile(f"(^|[ :,-]){_NON_BREAKING}|{_NON_BREAKING}($|[ #])")
"""A non-breaking space where YAML needs a plain one. Between two words, it is part of the text."""
_REPLACE_SPACE = "has a non-breaking space, as text copied from a web page can; replace it with a plain space"


def read_yaml(text: bytes | str, *, aliases: bool = True) -> Any:
    """The data of a YAML text. Raises ValueError, in one line, for what is not YAML or has a key twice.

    Args:
        aliases: whether `*name` may stand for a value.
    """
    try:
        text = text.decode("utf-8") if isinstance(text, bytes) else text
        _check_events(text, aliases)
        loader = _LOADER(text)
        try:
            node = loader.get_single_node()
            if node is None:
                return None
            _check_keys(node)
            return loader.construct_document(node)
        finally:
            loader.dispose()
    except (yaml.YAMLError, ValueError) as error:  # ValueError: also a date of month 13, or not UTF-8
        if "maximum nesting depth" in str(error):  # LibYAML looks ahead, and can meet its own limit before ours
            raise ValueError("nested too deep") from None
        raise ValueError(_pasting_mistake(str(text), error) or " ".join(str(error).split())) from None


def _pasting_mistake(text: str, error: Exception) -> str | None:
    """Name the code fence, tab or non-breaking space behind a syntax error, as the parser's message does not."""
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return None
    lines = text.removeprefix("\ufeff").splitlines()
    mark = error.problem_mark
    for number, line in enumerate(lines, start=1):
        unparsed = line[mark.column :] if number == mark.line + 1 else ""
        if line.startswith(_FENCES) or unparsed.startswith(_FENCES):
            return f"line {number} is a Markdown code fence; keep only the lines between the fences"
        if unparsed.startswith("\t"):
            return f"line {number} has a tab; YAML is indented with spaces"
    # The parser takes such a space for text, so it often fails only on a later line.
    for number, line in enumerate(lines[: mark.line + 1], start=1):
        if _MISPLACED_SPACE.search(_COMMENT.sub("", line)):
            return f"line {number} {_REPLACE_SPACE} (line {mark.line + 1}: {error.problem})"
    return None


@contextmanager
def naming_odd_spaces(data: Any, refusal: type[Exception]) -> Iterator[None]:
    """If the block refuses the data of a YAML file, add to its error where the data has a non-breaking space.

    Such a file is often valid YAML with other keys than it seems to have. `read_yaml` cannot refuse it, because
    stored files may have these spaces in paths and labels.
    """
    try:
        yield
    except refusal as error:
        for text in _texts(data):
            if _MISPLACED_SPACE.search(text):
                error.args = (f"{error}. Note that {without_secrets(text)!r} {_REPLACE_SPACE}",)
                break
        raise


def _texts(data: Any) -> Iterator[str]:
    """The keys and values that are strings, at any depth."""
    waiting, seen = [data], set[int]()
    while waiting:
        value = waiting.pop()
        if id(value) in seen:
            continue  # a program's list can contain itself
        seen.add(id(value))
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict):
            waiting += [*value.values(), *value.keys()]
        elif isinstance(value, list):
            waiting += value


@dataclass
class _Extent:
    """What a value measures once its aliases are written out."""

    anchor: str | None = None
    characters: int = 1
    depth: int = 0


def _check_events(text: str, aliases: bool) -> None:
    """Raise ValueError for a text that is too deep or too large with its aliases written out, as merge keys do."""
    most_added = max(_ALIASED_CHARACTERS, _ALIASED_TIMES * len(text))
    unclosed, anchored, added = [_Extent()], dict[str | None, _Extent](), 0
    for event in yaml.parse(text, Loader=_LOADER):
        if isinstance(event, yaml.CollectionStartEvent):
            unclosed.append(_Extent(event.anchor, depth=1))
            value = _Extent()
        elif isinstance(event, yaml.CollectionEndEvent):
            value = unclosed.pop()
        elif isinstance(event, yaml.ScalarEvent):
            value = _Extent(event.anchor, len(event.value) + 1)
        elif isinstance(event, yaml.AliasEvent):
            if not aliases:
                raise ValueError("aliases are not accepted")
            if any(each.anchor == event.anchor for each in unclosed):
                raise ValueError(f"the value &{event.anchor} contains itself")
            value = anchored.get(event.anchor, _Extent())  # the loader names one that is not defined
            added += value.characters
        else:
            continue
        anchored[value.anchor] = value
        unclosed[-1].characters += value.characters
        unclosed[-1].depth = max(unclosed[-1].depth, value.depth + 1)
        if len(unclosed) - 1 + value.depth > _DEPTH:
            raise ValueError("nested too deep")
        if added > most_added:
            limit = f"the limit of {most_added:,} characters"
            raise ValueError(f"its aliases (*) and merge keys (<<) add more than {limit}; write the values out")


def _check_keys(root: yaml.Node) -> None:
    """Raise ValueError for a mapping that has a key twice."""
    waiting, seen = [root], set[int]()
    while waiting:
        node = waiting.pop()
        if id(node) in seen or isinstance(node, yaml.ScalarNode):
            continue  # an alias is the node that it names
        seen.add(id(node))
        if isinstance(node, yaml.SequenceNode):
            waiting += node.value
            continue
        keys = set[tuple[str, str]]()
        for key, value in node.value:
            waiting += [key, value]
            if isinstance(key, yaml.ScalarNode):
                if (key.tag, key.value) in keys:
                    raise ValueError(f"line {key.start_mark.line + 1}: the key {key.value!r} is there twice")
                keys.add((key.tag, key.value))


def read_json(text: bytes | str) -> Any:
    """The data of a JSON text. Raises ValueError, in one line, for what is not JSON, has a key twice, or cannot be
    written again: NaN, half of a surrogate pair."""
    try:
        data = bounded_json.loads(text, parse_constant=_no_constant, object_pairs_hook=_once)
        json.dumps(data, ensure_ascii=False).encode()
    except RecursionError:
        raise ValueError("nested too deep") from None
    return data


def _no_constant(name: str) -> None:
    raise ValueError(f"{name} is not a JSON number")


def _once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"the key {key!r} is there twice")
        found[key] = value
    return found

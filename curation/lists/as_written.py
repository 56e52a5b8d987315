"""What people write in a YAML file, made to fit what it is read as; and what does not fit, in the words of that file.

`fitted` follows a JSON schema, as pydantic makes it of a model: a section whose keys are all commented out means its
defaults, one value where a list is wanted is a list of one, and `1e3`, which YAML 1.1 takes for text, is a number.
"""

import datetime
import re
from collections.abc import Mapping
from typing import Any

import yaml

_NUMBER = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)[eE][-+]?\d+")
_FIRST_WORDS = {
    "string_type": "takes text; put it in quotes",
    "list_type": "takes a list, such as [a, b]",
    "tuple_type": "takes a list, such as [a, b]",
    "dict_type": "takes keys with values",
    "dataclass_type": "takes keys with values",
    "int_type": "takes a whole number",
    "int_parsing": "takes a whole number",
    "int_from_float": "takes a whole number",
    "float_type": "takes a number",
    "float_parsing": "takes a number",
    "finite_number": "takes a finite number",
    "bool_type": "takes true or false",
    "bool_parsing": "takes true or false",
}


def number(value: Any) -> Any:
    """`1e-3` as the number that it is; anything else as it was."""
    return float(value) if isinstance(value, str) and _NUMBER.fullmatch(value) else value


def fitted(data: Any, schema: Mapping[str, Any]) -> Any:
    """Data of a YAML file in the shape that a JSON schema asks for, where it is plain what was meant."""
    return _fitted(data, schema, schema)


def _fitted(data: Any, part: Mapping[str, Any], root: Mapping[str, Any]) -> Any:
    part = resolved(part, root)
    kind = part.get("type")
    if kind in ("integer", "number"):
        return number(data)
    if kind == "array" and data is not None:
        items = part.get("items", {})
        if not isinstance(data, list | tuple):
            if part.get("minItems", 0) > 1:
                return data
            data = [data]
        return [_fitted(each, items, root) for each in data]
    if kind == "object" and isinstance(data, Mapping):
        others = part.get("additionalProperties")
        others = others if isinstance(others, Mapping) else {}
        parts = {key: part.get("properties", {}).get(key, others) for key in data}
        return {key: _fitted(data[key], parts[key], root) for key in data if not _empty(data[key], parts[key], root)}
    return data


def _empty(value: Any, part: Mapping[str, Any], root: Mapping[str, Any]) -> bool:
    """Whether a key stands there with nothing of what belongs below it."""
    if value is not None or {"type": "null"} in part.get("anyOf", ()):
        return False
    return resolved(part, root).get("type") in ("object", "array")


def resolved(part: Mapping[str, Any], root: Mapping[str, Any]) -> Mapping[str, Any]:
    """A part of a JSON schema without references and without the alternative `null`."""
    if "$ref" in part:
        return resolved(root["$defs"][part["$ref"].rpartition("/")[2]], root)
    if "anyOf" in part:
        rest = [each for each in part["anyOf"] if each.get("type") != "null"]
        if len(rest) == 1:
            return resolved(rest[0], root)
    return part


def shown(value: Any) -> str:
    """A value for a message, as it stands in the file."""
    if value is None:
        return "an empty value"
    if isinstance(value, str):
        return repr(value)
    if isinstance(value, datetime.date):
        return str(value)
    try:
        text = yaml.safe_dump(value, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**6)
    except yaml.YAMLError, ValueError:  # no data of a file, or a number of thousands of digits
        return "this value"
    return text.removesuffix("\n").removesuffix("\n...")


def fault(error: Mapping[str, Any]) -> str:
    """What is wrong with a value, from one of the errors of a pydantic `ValidationError`."""
    kind, given = error["type"], error.get("input")
    if kind in ("missing", "missing_argument"):
        return "is required"
    if kind in ("extra_forbidden", "unexpected_keyword_argument"):
        return "unknown key"
    if kind in ("too_short", "string_too_short"):
        return "is empty"
    text = _FIRST_WORDS.get(kind, str(error["msg"]).removeprefix("Value error, "))
    if given is None and kind != "value_error":
        return f"has no value; {text}. Or leave the key out"
    said = kind in _FIRST_WORDS or kind in ("literal_error", "greater_than_equal", "greater_than", "less_than")
    return f"{text} (got {shown(given)})" if said else text

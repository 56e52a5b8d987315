"""Cells of CSV files that people open in a spreadsheet. Files that trainers read keep their text exact instead."""

import json
import re

import pyarrow as pa
import pyarrow.compute as pc

_FORMULA = r"^(\s*[=+\-@]|[\t\r])"
_NUMBER = re.compile(r"-(\d+\.?\d*(e[+-]?\d+)?|inf)")


def is_formula(text: str) -> bool:
    """Return whether a spreadsheet would run this text."""
    return bool(re.match(_FORMULA, text)) and not _NUMBER.fullmatch(text)


def cell(value: object) -> object:
    """One value as `cells` gives it, also if it was read from a CSV file: a negative number stays one."""
    return f"'{value}" if isinstance(value, str) and is_formula(value) else value


def cells(column: pa.Array) -> pa.Array:
    """A column as text: lists joined by semicolons, or as JSON if they hold records.

    Text that would run as a formula gets an apostrophe.
    """
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    if pa.types.is_list(column.type) and pa.types.is_struct(column.type.value_type):
        texts = [None if each is None else json.dumps(each, ensure_ascii=False) for each in column.to_pylist()]
        column = pa.array(texts, pa.string())
    if pa.types.is_list(column.type):
        column = pc.binary_join(column.cast(pa.list_(pa.string())), ";")
    if pa.types.is_string(column.type) or pa.types.is_large_string(column.type):
        column = pc.replace_substring_regex(column, _FORMULA, r"'\1")
    return column.cast(pa.string())

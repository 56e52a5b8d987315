"""The record of a trainer's folder. It can be anywhere, so it is migrated when read, and the next export saves it."""

from typing import Any

FIXED = "fixed"
"""Marks a file that keeps its size and its frames, whatever the planner would choose."""


def migrated_folder(record: dict[str, Any]) -> dict[str, Any]:
    """Up to 0.4, other rules chose the sizes and the pieces, and no lengths were recorded. Their files stay."""
    if record["lengths"] or not record["model"]:
        return record
    return record | {"files": {name: file | {FIXED: "yes"} for name, file in record["files"].items()}}

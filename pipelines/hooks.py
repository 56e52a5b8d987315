"""The places where the core calls a feature, so that what the feature has stored stays whole.

A program that imports only the core can still meet a dataset with manual choices or an interrupted removal. So these
functions are not arguments that a caller could forget: `pipelines/__init__.py` names them once, for every process.
"""

from pkgutil import resolve_name
from typing import Any, Literal

Hook = Literal[
    "finish_removal",
    "finish_pruning",
    "finish_choices",
    "before_adding",
    "before_replacing",
    "after_storing",
    "videos_with_choices",
]

FUNCTIONS: dict[Hook, str] = {}
"""As `module:function`. They use the core themselves, so each is loaded when it is first called."""


def call(hook: Hook, *arguments: Any) -> Any:
    """Call the feature's function, and return its result."""
    return resolve_name(FUNCTIONS[hook])(*arguments)

"""A program written against a release keeps working: every name it may use is there, and takes what it took.

`COMMIT.json` lists those of a release, made by `tests.released.list_names`. New names, parameters, choices are free.
"""

import importlib
import inspect
import json
import warnings
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.released.list_names import Entry, commands, describe, describe_member, routes

pytestmark = pytest.mark.quick


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.json")), ids=lambda path: path.stem)
def released(request: pytest.FixtureRequest) -> dict[str, dict[str, Entry]]:
    return json.loads(request.param.read_text())


def test_every_module_function_class_and_parameter_is_still_there(released: Any) -> None:
    """Under its old name, which may warn that there is a new one."""
    said = []
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        for name, before in released["modules"].items():
            now = _today(name)
            said += [f"{name}: {fault}" for fault in ([now] if isinstance(now, str) else broken(before, now))]
    assert not said, _listed(said)


def test_a_constant_that_a_released_module_only_imported_is_still_there() -> None:
    """The lists have a name only under the module that defines it."""
    assert _module("model.unet").GROUPS == 32


@pytest.mark.parametrize(("section", "today"), [("commands", commands), ("routes", routes)])
def test_every_command_option_choice_and_route_is_still_there(released: Any, section: str, today: Any) -> None:
    now, said = today(), []
    for name, before in released[section].items():
        said += [f"{name}: {fault}" for fault in (broken(before, now[name]) if name in now else ["is gone"])]
    assert not said, _listed(said)


@pytest.mark.parametrize(
    ("before", "now", "fault"),
    [
        ({"positional": ["a", "b="]}, {"positional": ["a", "b=", "c="], "keyword": ["d="]}, None),
        ({"positional": ["a"], "keyword": ["b="]}, {"positional": ["a", "b="]}, None),
        ({"positional": ["a"], "keyword": ["b"]}, {"positional": ["a"], "any": ["**"]}, None),
        ({"positional": ["a", "b"]}, {"positional": ["c", "b"]}, "parameter 1 was a, and is c"),
        ({"positional": ["a", "b="]}, {"positional": ["a"], "keyword": ["b="]}, "parameter 2 was b, and is gone"),
        ({"positional": ["a="]}, {"positional": ["a"]}, "a must be given now"),
        ({"positional": ["a"]}, {"positional": ["a", "b"]}, "b must be given now"),
        ({"keyword": ["--a="]}, {"keyword": ["--b="]}, "--a is gone"),
        ({"any": ["*"]}, {"any": ["**"]}, "takes no * any more"),
        ({"positional": []}, {}, "cannot be called any more"),
        ({"takes": "nothing"}, {"takes": "1 value"}, "took nothing, and takes 1 value"),
        ({"choices": ["a", "b"]}, {"choices": ["b", "c"]}, "the choice a is gone"),
        ({"choices": ["a", "b"]}, {}, None),
    ],
)
def test_what_breaks_a_program_is_told_from_what_is_new(before: Entry, now: Entry, fault: str | None) -> None:
    assert broken(before, now) == ([fault] if fault else [])


def broken(before: Entry, now: Entry) -> list[str]:
    """What a caller who knows `before` stumbles over `now`."""
    if "positional" in before and "positional" not in now:
        return ["cannot be called any more"]
    faults = []
    was, is_ = _parameters(before, "positional"), _parameters(now, "positional")
    for place, name in enumerate(was):
        found = list(is_)[place] if place < len(is_) else "gone"
        if found != name and "*" not in now.get("any", []):
            faults.append(f"parameter {place + 1} was {name}, and is {found}")
    known, there = was | _parameters(before, "keyword"), is_ | _parameters(now, "keyword")
    if "**" not in now.get("any", []):
        faults += [f"{name} is gone" for name in _parameters(before, "keyword") if name not in there]
    faults += [f"takes no {stars} any more" for stars in before.get("any", []) if stars not in now.get("any", [])]
    if not faults:
        faults += [f"{name} must be given now" for name, needed in there.items() if needed and not known.get(name)]
    if before.get("takes") != now.get("takes"):
        faults.append(f"took {before.get('takes')}, and takes {now.get('takes')}")
    if "choices" in now:
        faults += [f"the choice {each} is gone" for each in before.get("choices", []) if each not in now["choices"]]
    return faults


def _parameters(entry: Entry, kind: str) -> dict[str, bool]:
    """Whether each must be given, by name. Private fields of a dataclass are no part of a release."""
    public = [name for name in entry.get(kind, []) if not name.startswith("_")]
    return {name.removesuffix("="): not name.endswith("=") for name in public}


def _today(name: str) -> Entry | str:
    """What is known of a name of `modules` today, or why it cannot be used."""
    path, _, inside = name.partition(":")
    module = _module(path)
    if isinstance(module, str) or not inside:
        return module if isinstance(module, str) else {}
    outer, _, member = inside.partition(".")
    if not hasattr(module, outer):
        return "is gone"
    value = getattr(module, outer)
    if not member:
        return describe(value)
    return describe_member(value, member) if member in _members(value) else "is gone"


@cache
def _module(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except Exception as error:  # whatever it stumbles over, the list goes on
        return f"cannot be imported ({type(error).__name__}: {error})"


@cache
def _members(cls: type) -> set[str]:
    """All that an instance has by its class, fields without a value too."""
    return set(dir(cls)).union(*(inspect.get_annotations(each) for each in inspect.getmro(cls)))


def _listed(said: list[str]) -> str:
    return f"{len(said)} names of the release are broken:\n" + "\n".join(said)

"""A workaround for packages that are slow to import."""

import importlib
import sys
from importlib.util import find_spec
from types import ModuleType


def module_alone(name: str) -> ModuleType:
    """A module without what its packages import for others: easyocr brings torchvision.

    That takes seconds in every process. It is imported anew each time. Delete it when the packages import lazily.
    """
    root, *parts = name.split(".")
    spec = find_spec(root)
    if spec is None or not spec.submodule_search_locations:
        raise ModuleNotFoundError(f"No module named {root!r}", name=root)
    before = {each: module for each, module in sys.modules.items() if each.partition(".")[0] == root}
    for each in before:
        del sys.modules[each]
    package, folder = root, spec.submodule_search_locations[0]
    try:
        for part in parts:
            sys.modules[package] = ModuleType(package)
            sys.modules[package].__path__ = [folder]
            package, folder = f"{package}.{part}", f"{folder}/{part}"
        return importlib.import_module(name)
    finally:
        for each in [each for each in sys.modules if each.partition(".")[0] == root]:
            del sys.modules[each]
        sys.modules.update(before)

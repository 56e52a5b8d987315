"""A run's way to read its data. Under the service, each file is checked against the allowed inputs when it is opened.

The run file's paths alone do not say what is read: splits, indexes and held shards are found from them.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from curation.fetch.input_policy import Forbidden, check_allowed
from model.data.retrying_storage import RetryingStorage

_Result = TypeVar("_Result")


class InputStorage(RetryingStorage):
    """A `RetryingStorage` whose requests pass `check_input`."""

    def request(self, work: Callable[[], _Result], name: str = "") -> _Result:
        check_input(self.url(name))
        return super().request(work, name)

    def exists(self, name: str = "") -> bool:
        try:
            check_input(self.url(name))  # the base class would take the refusal for a missing file
        except FileNotFoundError:
            return False
        return super().exists(name)


def check_input(url: str) -> None:
    """Refuse a path or URL that this process may not read.

    Raises:
        PermissionError: it is reached through a link in an allowed folder.
        FileNotFoundError: it is in none. The trainer looks for optional files around its shards, and must work where
            only the shards' own folder is allowed.
    """
    is_local = "://" not in url
    if is_local and not os.path.isabs(url):
        url = os.path.join(os.getcwd(), url)
    try:
        check_allowed(url)
    except Forbidden as error:
        if is_local and any(map(_is_allowed, Path(url).parents)):
            raise PermissionError(f"{error}; replace the link by a copy") from error
        raise FileNotFoundError(str(error)) from error


def _is_allowed(folder: Path) -> bool:
    try:
        check_allowed(str(folder))
    except Forbidden:
        return False
    return True

"""Give URLs back the passwords that a dataset does not store.

A job knows those of its videos from its inputs. Those of the inputs themselves are in a file of the user's, so that
`--add` and a dataset's `job.yaml` need not be given them again.
"""

import hashlib
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from curation.environment import config_folder
from curation.url_secrets import is_hidden, map_texts, without_passwords

_LOGIN_AND_HOST = re.compile(r"[^/:]*://[^/]*@[^/]*")
_KEYS_WITH_URLS = ("input", "output")
_remembered: dict[str, str] = {}  # they hold for this process also where the home folder is read-only


class Passwords:
    """Those of a job's videos. A list may have millions of URLs, but they have few logins."""

    def __init__(self) -> None:
        self._logins: dict[str, str] = {}
        self._others: dict[str, str] = {}

    def hide(self, url: str) -> str:
        """Return the URL as a dataset stores it, and note its password."""
        stored = without_passwords(url)
        if login := _LOGIN_AND_HOST.search(url):
            self._logins.setdefault(without_passwords(login[0]), login[0])
        if self.restore(stored) != url:
            self._others[stored] = url
        return stored

    def restore(self, stored: str) -> str:
        """Return the URL to fetch."""
        if stored in self._others or not self._logins:
            return self._others.get(stored, stored)
        return _LOGIN_AND_HOST.sub(lambda login: self._logins.get(login[0], login[0]), stored)


def hidden_in_spec(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the data of a job spec as a dataset stores it."""
    return {key: map_texts(without_passwords, each) if key in _KEYS_WITH_URLS else each for key, each in spec.items()}


def recalled_in_spec(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the data of a job spec with the hidden passwords that this user has given before."""
    return {key: map_texts(_recalled, each) if key in _KEYS_WITH_URLS else each for key, each in spec.items()}


def remember_spec(spec: Mapping[str, Any], *, replaces: bool = True) -> None:
    """Keep the URLs of a job spec that have a password. `replaces`: also where an earlier password is known."""

    def remember(url: str) -> str:
        stored = without_passwords(url)
        if stored != url and (replaces or _recalled(stored) == stored):
            _remember(stored, url)
        return url

    map_texts(remember, [spec.get(key) for key in _KEYS_WITH_URLS])


def _remember(stored: str, url: str) -> None:
    try:
        _file(stored).parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        temporary = _file(stored).with_suffix(f".{os.urandom(4).hex()}")  # partitions start at the same time
        temporary.touch(mode=0o600)
        temporary.write_bytes(os.fsencode(url))
        temporary.replace(_file(stored))
    except OSError:
        _remembered[stored] = url


def _recalled(stored: str) -> str:
    if is_hidden(stored) and stored not in _remembered:
        with suppress(OSError):
            return os.fsdecode(_file(stored).read_bytes())
    return _remembered.get(stored, stored)


def _file(stored: str) -> Path:
    return config_folder() / "passwords" / hashlib.sha256(os.fsencode(stored)).hexdigest()

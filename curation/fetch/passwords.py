"""Give URLs back the passwords that a dataset does not store.

A job knows those of its videos from its inputs. Those of the inputs themselves are in a file of the user's, so that
`--add` and a dataset's `job.yaml` need not be given them again.
"""

import hashlib
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from curation.environment import config_folder
from curation.url_secrets import as_in_job, is_hidden, map_texts, without_passwords

_LOGIN_AND_HOST = re.compile(r"[^/:]*://[^/]*@[^/]*")
_KEYS_WITH_URLS = ("input", "output")
_remembered: dict[Path, str] = {}  # they hold for this process also where the home folder is read-only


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
    return {key: map_texts(as_in_job, each) if key in _KEYS_WITH_URLS else each for key, each in spec.items()}


def lacking_in_spec(spec: Mapping[str, Any]) -> list[str]:
    """Return the URLs of a job spec whose password is hidden."""
    return list(filter(is_hidden, _urls(spec)))


def recalled_in_spec(spec: Mapping[str, Any], job: str = "") -> dict[str, Any]:
    """Return the data of a job spec with the hidden passwords that this user has given before, or for this `job`."""
    recalled = partial(_recalled, job)
    return {key: map_texts(recalled, each) if key in _KEYS_WITH_URLS else each for key, each in spec.items()}


def remember_spec(spec: Mapping[str, Any], job: str = "", *, replaces: bool = True) -> bool:
    """Keep the URLs of a job spec that have a secret. Return False if one is kept only until this process ends.

    Args:
        job: keep them for this job of a service alone, whose users share one account.
        replaces: also where an earlier password is known.
    """
    is_saved = True
    for url in _urls(spec):
        stored = as_in_job(url)
        file = _file(job, stored)
        if stored != url and (replaces or not os.path.isfile(file)):
            _remember(file, url)
            is_saved &= file not in _remembered
    return is_saved


def _urls(spec: Mapping[str, Any]) -> list[str]:
    found: list[str] = []

    def note(url: str) -> str:
        found.append(url)
        return url

    map_texts(note, [spec.get(key) for key in _KEYS_WITH_URLS])
    return found


def _remember(file: Path, url: str) -> None:
    temporary = file.with_suffix(f".{os.urandom(4).hex()}")  # partitions start at the same time
    try:
        file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        temporary.touch(mode=0o600)
        with temporary.open("wb") as opened:
            opened.write(os.fsencode(url))
            opened.flush()
            os.fsync(opened.fileno())
        temporary.replace(file)
        _remembered.pop(file, None)
    except OSError:
        _remembered[file] = url
        with suppress(OSError):
            temporary.unlink()


def _recalled(job: str, stored: str) -> str:
    if not is_hidden(stored):
        return stored
    file = _file(job, stored)
    with suppress(OSError):
        return _remembered.get(file) or os.fsdecode(file.read_bytes())
    return stored


def _file(job: str, stored: str) -> Path:
    key = f"{job} {stored}" if job else stored
    return config_folder() / "passwords" / hashlib.sha256(os.fsencode(key)).hexdigest()

"""Which chat server may get frames, and which variable of the environment. A dataset's `job.yaml` never decides that.

A pair is written `VARIABLE@URL`, and a server without a key `@URL`. It is allowed once the user has named it.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from curation.environment import config_folder

VARIABLE = "CLIPMILL_CHAT_KEYS"
"""If it is set, it has all allowed pairs. A job on a cluster gets those of whoever submitted it."""
_THIS_MACHINE = ("localhost", "127.0.0.1", "::1")
_named_here: set[str] = set()  # they hold for this process also where the home folder is read-only


def pairs(key: str | None, urls: Iterable[str]) -> set[str]:
    return {f"{key or ''}@{url.rstrip('/')}" for url in urls}


def allowed() -> set[str]:
    """Return the pairs that this user has allowed."""
    if VARIABLE in os.environ:
        return _parsed(os.environ[VARIABLE])
    with suppress(OSError):
        return _named_here | _parsed(_file().read_text(encoding="utf-8"))
    return set(_named_here)


def allow(named: set[str]) -> None:
    """Remember pairs that the user has named."""
    new = named - allowed()
    if not new or VARIABLE in os.environ:
        return
    _named_here.update(new)
    with suppress(OSError):
        _file().parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with _file().open("a", encoding="utf-8") as file:
            file.write("\n".join(["", *sorted(new), ""]))  # an editor may have left the last line open


def refusal(key: str, urls: Iterable[str]) -> str | None:
    """Return why this variable is not sent to these servers, and the way out; None if it is."""
    unknown = sorted(pairs(key, urls) - allowed())
    if not unknown:
        return None
    where = f"{VARIABLE} where the job is started or submitted" if VARIABLE in os.environ else _file()
    server = unknown[0].partition("@")[2]
    way_out = f"If that server may have it, add {' '.join(unknown)} to {where}"
    return f"this account has not sent its variable {key} to {server} before. {way_out}"


def refusal_of_frames(urls: Iterable[str]) -> str | None:
    """The same for the frames that a server without a key gets. A cluster's job was checked where it was submitted."""
    remote = [url for url in urls if urlsplit(url).hostname not in _THIS_MACHINE]
    unknown = sorted(pairs(None, remote) - allowed())
    if not unknown or VARIABLE in os.environ:
        return None
    way_out = f"If it may have them, add {' '.join(unknown)} to {_file()}"
    return f"this account has not sent frames to {unknown[0].removeprefix('@')} before. {way_out}"


def _parsed(text: str) -> set[str]:
    return {pair.rstrip("/") for pair in text.split()}


def _file() -> Path:
    return config_folder() / "chat-keys.txt"

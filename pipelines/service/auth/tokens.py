"""Who may do what: named tokens with a role, of which only hashes are kept.

The file is JSON, readable by its owner only. A token is 256 random bits, so a plain SHA-256 of it cannot be turned
back, and needs no salt. The service reads the file again when it has changed: what is revoked is revoked at once.

A browser's session is a file in a folder beside it. The cookie's hash is its name, and the token's hash its content.
"""

import hashlib
import hmac
import json
import os
import secrets
import tempfile
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Literal, get_args

from curation.environment import config_folder
from curation.stored_records import NewerFormat, parse_record

Role = Literal["read", "submit", "admin"]
ROLES: tuple[Role, ...] = get_args(Role)
"""Each may do what those before it may: look; submit, and manage one's own jobs; manage everybody's."""

SESSION_S = 12 * 3600


class TokenError(Exception):
    """A token that cannot be made or revoked, or a file that cannot be used. One line for a person."""


@dataclass(frozen=True)
class Principal:
    """Who asks."""

    name: str
    role: Role

    def may(self, role: Role) -> bool:
        """Whether this one has that role or a higher one."""
        return ROLES.index(self.role) >= ROLES.index(role)


@dataclass(frozen=True)
class Token:
    """What is kept of a token. `expires` is None for one that does not."""

    name: str
    role: Role
    sha256: str
    made: str
    expires: str | None

    @property
    def expired(self) -> bool:
        return self.expires is not None and datetime.now(UTC) >= datetime.fromisoformat(self.expires)


def default_path() -> Path:
    """$CLIPMILL_TOKENS, or tokens.json in the user's configuration folder."""
    if named := os.environ.get("CLIPMILL_TOKENS"):
        return Path(named)
    return config_folder() / "tokens.json"


class TokenStore:
    """The tokens of one file. Every method may be called from any thread."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock = threading.Lock()
        self._read_at: tuple[int, int] | None = None
        self._data: dict[str, Any] = {"tokens": []}
        self._sessions = path.with_name(f"{path.name}.sessions")

    def is_in_use(self) -> bool:
        """Return whether a token was ever made. The file outlives the last one, so revoking that opens nothing."""
        try:
            self.path.stat()  # `exists` would take a folder that cannot be read for one without tokens
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def make(self, name: str, role: Role, days: float | None = None) -> str:
        """Make a token and give it, this once. Raises TokenError when the name is taken."""
        data = self._load()
        if any(each["name"] == name for each in data["tokens"]):
            raise TokenError(f"there is a token called {name} already; revoke it first, or choose another name")
        text = f"cm_{secrets.token_urlsafe(32)}"
        made = datetime.now(UTC).replace(microsecond=0)
        expires = (made + timedelta(days=days)).isoformat() if days is not None else None
        token = {"name": name, "role": role, "sha256": _hash(text), "made": made.isoformat(), "expires": expires}
        self._save(data | {"tokens": [*data["tokens"], token]})
        return text

    def revoke(self, name: str) -> None:
        """Forget a token; sessions that were opened with it end too. Raises TokenError when there is none."""
        data = self._load()
        kept = [each for each in data["tokens"] if each["name"] != name]
        if len(kept) == len(data["tokens"]):
            raise TokenError(f"no token is called {name}")
        self._save(data | {"tokens": kept})

    def tokens(self) -> list[Token]:
        """All tokens, without what they are."""
        return [Token(**each) for each in self._load()["tokens"]]

    def who(self, text: str) -> Principal | None:
        """Whose token that is; None for one that is unknown, revoked or expired."""
        return self._who_by_hash(_hash(text))

    def open_session(self, text: str) -> str | None:
        """Return a cookie that stands for a token for half a day; None where `who` finds nobody."""
        if self.who(text) is None:
            return None
        with suppress(OSError):
            self._sessions.mkdir(mode=0o700)
        if not os.access(self._sessions, os.W_OK):  # beside a mounted secret: sessions then end with this process
            self._sessions = Path(tempfile.mkdtemp(prefix="clipmill-sessions-"))
        for session in self._sessions.iterdir():
            if not _is_open(session):
                session.unlink(missing_ok=True)
        cookie = secrets.token_urlsafe(32)
        (self._sessions / _hash(cookie)).write_text(_hash(text), encoding="ascii")
        return cookie

    def end_session(self, cookie: str) -> None:
        (self._sessions / _hash(cookie)).unlink(missing_ok=True)

    def who_by_session(self, cookie: str) -> Principal | None:
        """Whose session a cookie opens; None once it has ended, is too old or its token is gone."""
        session = self._sessions / _hash(cookie)
        try:
            return self._who_by_hash(session.read_text(encoding="ascii")) if _is_open(session) else None
        except FileNotFoundError:
            return None

    def _who_by_hash(self, wanted: str) -> Principal | None:
        found = None
        for token in self.tokens():
            if hmac.compare_digest(token.sha256, wanted) and not token.expired:
                found = Principal(token.name, token.role)
        return found

    def _load(self) -> dict[str, Any]:
        with self._lock:
            try:
                found = self.path.stat()
            except FileNotFoundError:
                return {"tokens": []}
            if (stamp := (found.st_mtime_ns, found.st_ino)) != self._read_at:
                try:
                    data = parse_record(dict, self.path.read_bytes(), self.path)
                    [Token(**each) for each in data["tokens"]]  # an unknown key may restrict a token: never ignore it
                except NewerFormat as error:
                    raise TokenError(str(error)) from None
                except (OSError, ValueError, TypeError, KeyError) as error:
                    raise TokenError(f"{self.path}: not a file of tokens ({error})") from None
                self._data, self._read_at = data, stamp
            return self._data

    def _save(self, data: dict[str, Any]) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        temporary = self.path.with_name(f".{self.path.name}.{secrets.token_hex(4)}")
        handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(handle, "w", encoding="utf-8") as file:
            json.dump(data, file, indent=1)
        os.replace(temporary, self.path)


def _is_open(session: Path) -> bool:
    try:
        return time.time() - session.stat().st_mtime < SESSION_S
    except OSError:
        return False


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()

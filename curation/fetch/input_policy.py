"""Which files a job may read, when somebody else than the machine's user names them.

The service limits inputs to configured roots and, if wanted, to public http(s) servers. It checks a spec when it is
submitted; but a list names further sources, a link may lead elsewhere, and a name may resolve to another address later.
So the job's own processes check again, with the same policy, which travels in the environment variable `VARIABLE`.
Without it (the command line) everything may be read that the user can read.
"""

import asyncio
import ipaddress
import json
import os
import posixpath
import re
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from curation.fetch.location import local_path, without_query
from curation.fetch.member import member_of
from curation.fetch.proxies import proxies
from curation.fetch.store_urls import SCHEMES, StoreUrl, is_below
from curation.url_secrets import PublicError

VARIABLE = "CLIPMILL_INPUTS"
_WEB = ("http", "https")


class Forbidden(PublicError):
    """An input that may not be read. One line for a person."""


@dataclass(frozen=True)
class InputPolicy:
    """Where sources may come from.

    Attributes:
        roots: local folders (absolute) and URLs; what lies below one of them may be read.
        web: http and https, of any server with a public address.
        pages: yt-dlp may fetch the videos of web pages that are allowed.
        writable: the datasets whose shards a training run may bring up to date.
    """

    roots: tuple[str, ...] = ()
    web: bool = False
    pages: bool = False
    writable: tuple[str, ...] = ()

    @classmethod
    def of(cls, roots: Sequence[str], web: bool = False, pages: bool = False) -> InputPolicy:
        """The policy of a configuration: relative folders are made absolute."""
        return cls(tuple(root.rstrip("/") if "://" in root else os.path.realpath(root) for root in roots), web, pages)

    def check(self, uri: str) -> None:
        """Raise Forbidden, with the reason, for what may not be read. Names of http servers are looked up."""
        if member := member_of(uri):  # it may be read if its archive may
            uri = member.archive
        path = local_path(uri)
        is_chained = path is None and "::" in without_query(uri)
        if is_chained or any(ord(character) < 32 for character in path or uri):
            raise Forbidden(f"{uri!r}: chained URLs and control characters are not accepted")
        if path is not None:
            self._check_path(path, uri)
            return
        scheme = uri.partition("://")[0]
        if in_store := StoreUrl.parse(uri):
            self._check_object(in_store, uri)
            return
        parts = urlsplit(uri)
        if parts.username or parts.password:
            raise Forbidden(
                f"an input on {parts.hostname} carries a password; credentials belong in the cluster's environment"
            )
        clean = posixpath.normpath(unquote(parts.path)) if parts.path else ""
        if ".." in unquote(parts.path).split("/"):
            raise Forbidden(f"{uri}: '..' is not accepted in a URL")
        plain = f"{scheme.lower()}://{parts.netloc}{clean}"
        if any(plain == root or plain.startswith(root + "/") for root in self.roots):
            return
        if self.web and scheme.lower() in _WEB:
            _check_public(parts.hostname or "", uri)
            return
        raise Forbidden(f"{uri}: not below any of the inputs that are allowed here ({self._allowed()})")

    def _check_object(self, parsed: StoreUrl, uri: str) -> None:
        if ".." in re.split("[/?#]", unquote(parsed.path)):
            raise Forbidden(f"{uri}: '..' is not accepted in a URL")
        if any(is_below(uri, root) for root in self.roots if StoreUrl.parse(root)):
            return
        allows_all_buckets = any(f"{scheme}:" in self.roots for scheme in SCHEMES[parsed.store])  # given as `s3://`
        if parsed.account or not allows_all_buckets:
            raise Forbidden(f"{uri}: not below any of the inputs that are allowed here ({self._allowed()})")

    def _check_path(self, path: str, uri: str) -> None:
        if not os.path.isabs(path):
            raise Forbidden(f"{uri}: not an absolute path")
        head = path.split("*")[0].split("?")[0].split("[")[0]  # what of a glob is certain
        for real in {os.path.realpath(path), os.path.realpath(head)}:
            if not any("://" not in root and _below(real, root) for root in self.roots):
                raise Forbidden(f"{uri}: not below any of the inputs that are allowed here ({self._allowed()})")

    def _allowed(self) -> str:
        return ", ".join([*self.roots, *(["http(s) servers with public addresses"] if self.web else [])]) or "none"

    def dumps(self) -> str:
        """The policy as the value of `VARIABLE`."""
        return json.dumps({"roots": self.roots, "web": self.web, "pages": self.pages, "writable": self.writable})


def from_environment() -> InputPolicy | None:
    """The policy that this process was given; None: no limits."""
    text = os.environ.get(VARIABLE)
    if text is None:
        return None
    data = json.loads(text)
    return InputPolicy(
        tuple(data["roots"]), bool(data["web"]), bool(data.get("pages")), tuple(data.get("writable", ()))
    )


def check_allowed(uri: str) -> None:
    """Raise Forbidden unless this process's policy allows the file. Call it where the file is opened."""
    if (policy := from_environment()) is not None:
        policy.check(uri)


def enforce() -> InputPolicy | None:
    """The policy of this process; where there is one, from now on fsspec's http connects to public addresses only,
    wherever a redirect or a name server points."""
    policy = from_environment()
    if policy is not None:
        from fsspec.config import conf

        for scheme in _WEB:
            conf.setdefault(scheme, {})["get_client"] = _guarded_client
    return policy


class Guard:
    """Keeps the requests of one client to public addresses, and to the servers that the operator has named.

    Behind a proxy, the socket says nothing about the server, so the host of each request is looked up here.
    """

    def __init__(self, policy: InputPolicy | None) -> None:
        roots = policy.roots if policy else ()
        self._named = {urlsplit(root).hostname or "" for root in roots if root.startswith("http")}
        self._trusted = {str(target[0]) for host in self._named for *_, target in _addresses(host)}
        self._proxies = {
            (target[0], proxy.port or (443 if proxy.scheme == "https" else 80))
            for proxy in map(urlsplit, proxies().values())
            for *_, target in _addresses(proxy.hostname or "")
        }

    def check_socket(self, target: tuple[Any, ...]) -> None:
        """Raises OSError."""
        if target[0] not in self._trusted and target[:2] not in self._proxies and not _is_public(target[0]):
            raise OSError(f"{target[0]} is not a public address")

    def check_request(self, host: str) -> None:
        """For a request through a proxy. Raises OSError."""
        if host.lower() not in self._named:
            try:
                _check_public(host, host)
            except Forbidden as error:
                raise OSError(str(error)) from None


async def _guarded_client(**options: Any) -> Any:
    """An aiohttp session under a `Guard` (fsspec's `get_client`)."""
    import aiohttp

    guard = Guard(from_environment())

    def opened(address: Any) -> socket.socket:
        family, kind, protocol, _, target = address
        guard.check_socket(target)
        opened = socket.socket(family, kind, protocol)
        opened.setblocking(False)
        return opened

    async def checked(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        if request.proxy is not None:
            await asyncio.to_thread(guard.check_request, request.url.raw_host or "")
        return await send(request)

    options["middlewares"] = (*options.get("middlewares", ()), checked)
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(socket_factory=opened), **options)


def _addresses(host: str) -> list[Any]:
    try:
        return list(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
    except OSError, UnicodeError:
        return []


def _is_public(address: str) -> bool:
    return ipaddress.ip_address(address.partition("%")[0]).is_global


def _below(path: str, root: str) -> bool:
    return path == root or path.startswith(root.rstrip("/") + "/")


def _check_public(host: str, uri: str) -> None:
    found = _addresses(host)
    if not found:
        raise Forbidden(f"{uri}: the name of the server cannot be looked up")
    for *_, target in found:
        if not _is_public(str(target[0])):
            raise Forbidden(f"{uri}: the server's address {target[0]} is not public")


# ----------------------------------------------------------------------------------------------------------------------
# Check a model's files against the allowed inputs. Other libraries open them, so all are checked beforehand.


def check_weight_files(place: str, policy: InputPolicy) -> None:
    """Raise Forbidden unless the file or folder is allowed, with its parts' files and those that an index names."""
    policy.check(place)
    for pattern in ("*", "*/*"):
        for path in Path(place).glob(pattern):
            policy.check(str(path))
            if path.match("*.index*.json"):
                for file in _indexed_files(path):
                    policy.check(str(file))


def _indexed_files(index: Path) -> set[Path]:
    try:
        return {index.parent / name for name in json.loads(index.read_bytes())["weight_map"].values()}
    except OSError, ValueError, KeyError, TypeError, AttributeError:  # loading the model says what is wrong
        return set()

"""Why a source could not be fetched, as a failure reason."""

import posixpath
import re
from urllib.parse import unquote, urlsplit

from curation.errors import CannotDecode
from curation.fetch.signature import VIDEO_SUFFIXES


class Gone(FileNotFoundError):
    """The server says that the video was removed."""


class Private(PermissionError):
    """The server wants a login, or refuses this one."""


class BadAnswer(OSError):
    """A web server has answered, but not with the video."""


class RefusedByServer(CannotDecode):
    """A download has failed by the web server's own answer, which another node would get too."""


def failure_of(uri: str, error: Exception) -> CannotDecode:
    """For what a download or a file system raised."""
    if isinstance(error, CannotDecode):
        kind = RefusedByServer if isinstance(error, RefusedByServer) else CannotDecode
        return kind(error.reason, str(error))
    if isinstance(error, BadAnswer):
        return RefusedByServer("fetch_failed", f"{uri}: {error}")
    if isinstance(error, Gone):
        return CannotDecode("gone", f"{uri}: {error}")
    if isinstance(error, Private):
        return CannotDecode("private", f"{uri}: {error}")
    if isinstance(error, PermissionError):
        return CannotDecode("unreadable", f"{uri}: permission denied")
    if isinstance(error, FileNotFoundError):
        cause = error.__cause__  # fsspec calls a file missing whatever went wrong with its web server
        if not uri.startswith(("http://", "https://")) or cause is None or getattr(cause, "status", None) == 404:
            return CannotDecode("missing", f"{uri}: no such file")
        return CannotDecode("fetch_failed", f"{uri}: {str(cause) or type(cause).__name__}")
    return CannotDecode("fetch_failed", f"{uri}: {str(error) or type(error).__name__}")


# ----------------------------------------------------------------------------------------------------------------------
# Recognise a link whose video is gone, although its server answers: with its front page, or with a stand-in.

_FRONT_PAGE = re.compile(r"(/[a-z]{2}([-_][a-z]{2})?)?(/(index|home|default|main)(\.\w+)?)?/*", re.I)
_STAND_IN = re.compile(
    r"((video|page|file)[-_]?)?(404|410|error|not[-_]?(found|available)|removed|deleted|expired|unavailable|placeholder)",
    re.I,
)
_LOGIN = re.compile(r"(log|sign)[-_]?in", re.I)


def video_name(url: str) -> str | None:
    """Return the file name without its suffix, if the URL names a video file."""
    stem, suffix = posixpath.splitext(_name(url))
    return stem if suffix[1:].lower() in VIDEO_SUFFIXES else None


def check_redirect(asked: str, answered: str, is_page: bool) -> None:
    """Raise Gone or Private if the URL that has answered is not of the video that was asked for."""
    before, after = urlsplit(asked), urlsplit(answered)
    name, stem = _name(asked), posixpath.splitext(_name(answered))[0]
    if name == _name(answered) or _FRONT_PAGE.fullmatch(before.path):
        return
    if is_page and _LOGIN.fullmatch(stem):
        raise Private(f"the server redirects to its login page, {answered}")
    is_passed_on = name in unquote(after.query).replace("&", "=").split("=")  # /v/7 -> /?v=7
    section = after.path.strip("/")
    is_above = before.path.startswith(f"/{section}/") and section.isalpha() and not after.query  # /videos/7 -> /videos
    is_front = is_page and (is_above or _FRONT_PAGE.fullmatch(after.path)) and not is_passed_on
    if is_front or (_STAND_IN.fullmatch(stem) and stem not in asked):
        raise Gone(f"the server redirects to {answered}, which is not this video")


def _name(url: str) -> str:
    return unquote(posixpath.basename(urlsplit(url).path.rstrip("/")))


# ----------------------------------------------------------------------------------------------------------------------
# Say in one line why a request to a store failed.

_AZURE_REFUSALS = ("AuthenticationFailed", "AuthorizationFailure")
_MISSING_CREDENTIALS = ("NoCredentialsError", "PartialCredentialsError", "DefaultCredentialsError")
_AZURE_CREDENTIALS = "AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN or AZURE_STORAGE_CONNECTION_STRING"


def describe_failure(error: Exception) -> str:
    """Leave out what follows the first line, where Azure's client appends a request ID and the whole response."""
    if getattr(error, "error_code", None) in _AZURE_REFUSALS:
        return f"Azure refused the credentials; check {_AZURE_CREDENTIALS}, and the account's network rules"
    return str(error).strip().partition("\n")[0] or type(error).__name__


def is_refusal(error: BaseException | None) -> bool:
    """Return whether a client's own exception says that the credentials are missing or wrong."""
    is_missing = type(error).__name__ in _MISSING_CREDENTIALS
    return is_missing or getattr(error, "error_code", None) in _AZURE_REFUSALS or getattr(error, "code", None) == 401

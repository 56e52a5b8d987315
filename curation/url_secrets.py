"""Take passwords, signatures and tokens out of URLs, for all that people read or publish.

A dataset's tables hide only the passwords, since a signature or a token can be all that tells their URLs apart. Its
`job.yaml`, exports, reports, pages, logs and errors show none of these.
"""

import hashlib
import re
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import unquote

MAY_HAVE_SECRETS = r"://.*(?:[@?#=]|eyJ)"
"""Matches every text that has any, and few others. Arrow and DuckDB read it too."""
MAY_HAVE_PASSWORD = r"(?i)://[^/:@]*:[^@]*@|https?://[^/]*@|(passw(or)?d|pwd)="
HIDDEN = "***"
"""What a dataset has in place of a password."""

# A password may hold any character unescaped. `abfs://container@account` and `host:80/a@b` have none.
_LOGIN = re.compile(
    r"\b(https?://)[^\s/?#]*@|\b(?!tar:|zip:|frames:|segments:)([a-z][a-z\d+.-]*://)[^\s/:@?#]*:(?!\d*[/?#:])[^\s@]*@",
    re.I,
)
_PASSWORD_PARAMETER = re.compile(r"""([?&][\w.-]*(?:passw(?:or)?d|pwd)=)[^\s"'<>&#]+""", re.I)
_WEB_URL = re.compile(r"https?://\S+", re.I)
_HIDDEN_LOGIN = re.compile(rf"(?<=://)[^\s/:]*:{re.escape(HIDDEN)}@")
_PARAMETERS = re.compile(r"""([?#])([^\s"<>\\#]*[^\s"'<>\\#.,:;)\]])""")
_IN_PATH = re.compile(r"\beyJ[\w-]+\.[\w-]+\.[\w-]+|(?<=hmac=)[\da-f]+|(?<=token=)[^\s/&]+|(?<=jsessionid=)\w+", re.I)
_SECRET_NAME = re.compile(
    r".*(sig(n|nature)?|token|secret|passw(or)?d|credentials?|auth(orization)?|hmac|jwt|session_?id|ticket)"
    r"|.*(api|access|auth|secret|private|resource|rl)[_-]?key([_-]?id)?|.*token[_-]?hash"
    r"|pass|pwd|pw|md5|policy|verify|hdn(ts|ea|tl)|__token__|key-pair-id|(x-amz|x-goog|x-oss|temp_url|q)[_-].*",
    re.I,
)
_OF_SIGNATURE = re.compile(r"expires?|exp|googleaccessid|s[eprtv]|s(pr|rt|s|ip|k\w+)", re.I)
"""Parameters that say when and for whom a signature holds. They go with it, so that a renewed URL reads the same."""
_NAMES_CONTENT = re.compile(r"(.*[_-])?(id|v|file|name|path|key|list|url)|.*(id|name|path)|response-.*", re.I)
_MOST_NESTED = 3  # URLs in the parameter of another one
_RANDOM = re.compile(r"(?=.*\d)(?=.*[A-Za-z])[\w+/=~-]{20,}")


def without_secrets(text: str) -> str:
    """Return a URL, or a text with URLs in it, without their logins and the parameters that grant access.

    A parameter counts as secret by its name, or if its value looks random and its name is not that of an id or a file.
    """
    if "://" not in text:
        return text
    text = _LOGIN.sub(lambda found: found[1] or found[2], text)
    before, scheme_end, rest = text.partition("://")
    return before + scheme_end + _IN_PATH.sub("REDACTED", _PARAMETERS.sub(_public_parameters, rest))


def without_passwords(text: str) -> str:
    """Return a URL, or a text with URLs in it, as a dataset stores it: `https://ann:***@host/a.mp4`."""
    if "://" not in text:
        return text
    text = _LOGIN.sub(_hidden_login, text)
    return _WEB_URL.sub(lambda url: _PASSWORD_PARAMETER.sub(rf"\1{HIDDEN}", url[0]), text)


def _hidden_login(found: re.Match[str]) -> str:
    """The user stays, since two can have different files under one URL. Of a token in its place, a hash does."""
    scheme = found[1] or found[2]
    if scheme == "github://":  # OWNER:REPOSITORY@COMMIT
        return found[0]
    user, _, password = found[0].removeprefix(scheme).removesuffix("@").partition(":")
    if not password or _RANDOM.fullmatch(user):
        user = hashlib.sha256(user.encode(errors="surrogateescape")).hexdigest()[:8]
    return f"{scheme}{user}:{HIDDEN}@"


def as_in_job(url: str) -> str:
    """Return a URL as `job.yaml` has it, which people publish. A hash stands for its tokens and signatures."""
    stored = without_passwords(url)
    if not has_secrets(stored):
        return stored
    return f"{without_secrets(url)}#{HIDDEN}{hashlib.sha256(stored.encode(errors='surrogateescape')).hexdigest()[:8]}"


def is_hidden(url: str) -> bool:
    """Return whether a URL lacks its password or its token."""
    if f":{HIDDEN}@" in url or ("://" in url and f"#{HIDDEN}" in url):
        return True
    return any(each[0] == each[1] + HIDDEN for each in _PASSWORD_PARAMETER.finditer(url))


def has_secrets(url: str) -> bool:
    """Return whether a stored URL still grants access."""
    left = _HIDDEN_LOGIN.sub("", url).replace(f"={HIDDEN}", "")
    return without_secrets(left) != left


def _public_parameters(found: re.Match[str]) -> str:
    mark, parameters = found[1], found[2].split("&")
    kept = [each for each in parameters if not _is_secret(each)]
    if kept == parameters:
        return found[0]
    kept = [each for each in kept if not _OF_SIGNATURE.fullmatch(each.partition("=")[0])]
    return mark + "&".join(kept) if kept else ""


def _is_secret(parameter: str) -> bool:
    name, equals, value = unquote(parameter).removeprefix("amp;").partition("=")
    if not equals:
        return False
    if _SECRET_NAME.fullmatch(name) or value.count("://") > _MOST_NESTED or without_secrets(value) != value:
        return True
    is_key = name.lower() == "key" and "/" not in value  # an API's, not an object's
    return bool(_RANDOM.fullmatch(value)) and (is_key or not _NAMES_CONTENT.fullmatch(name))


def public(value: Any) -> Any:
    """Return a text, or lists and mappings with texts in them, `without_secrets`. Any other value stays as it is."""
    return map_texts(without_secrets, value)


def map_texts(change: Callable[[str], str], value: Any) -> Any:
    """Return a text, or lists and mappings with texts in them, with each of these changed."""
    if type(value) is str:  # markup is made of values that have passed here
        return change(value)
    if isinstance(value, Mapping):
        return {key: map_texts(change, each) for key, each in value.items()}
    return [map_texts(change, each) for each in value] if isinstance(value, list) else value


class PublicError(Exception):
    """An error whose message is shown `without_secrets`."""

    def __str__(self) -> str:
        return without_secrets(super().__str__())

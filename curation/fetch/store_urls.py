"""What the URL of an object store names, and when two URLs name the same object.

A store has several schemes, and Azure's URLs may name the account. These are one object if `acct` is the account of the
environment:

    az://box/v/a.mp4
    abfs://box/v/a.mp4
    abfss://box@acct.dfs.core.windows.net/v/a.mp4
    abfss://acct.dfs.core.windows.net/box/v/a.mp4

A key is literal text: `?`, `#` and `%` have no special meaning in it. Nothing here opens a connection.
"""

import os
import re
from collections.abc import Iterable
from typing import NamedTuple, Self

from fsspec.config import conf

from curation.fetch.member import archive_kind, member_of
from curation.fetch.signature import VIDEO_SUFFIXES
from curation.url_secrets import without_passwords, without_secrets

AZURE = "azure"
SCHEMES = {"s3": ("s3", "s3a"), "gcs": ("gs", "gcs"), AZURE: ("abfs", "az", "abfss")}
"""By store, which is also the name of the extra that opens it. Listings use the first scheme."""
_STORES = {scheme: store for store, schemes in SCHEMES.items() for scheme in schemes}

BUCKET_PATTERN = rf"(?:^|::)((?:{'|'.join(_STORES)})://(?:\w+\.dfs\.core\.windows\.net/)?[^/]+/)"
"""Its group is a source's URL up to the key. DuckDB reads it too."""
ALIAS_PATTERN = r"(s3a|gcs|az|abfss)://|\.core\.windows\.net/"
"""Of two different spellings of one URL, it matches at least one."""

_PLAIN_FORM = re.compile(r"(?P<bucket>[^/@]+)(?P<path>/.*|)", re.S)
_ACCOUNT_FORMS = (
    re.compile(r"(?P<bucket>[\w$-]+)@(?P<account>\w+)\.(dfs|blob)\.core\.windows\.net(?P<path>/.*|)", re.S | re.I),
    re.compile(r"(?P<account>\w+)\.dfs\.core\.windows\.net/(?P<bucket>[\w$-]+)(?P<path>/.*|)", re.S | re.I),
)
_ACCOUNT_IN_CONNECTION = re.compile(r"AccountName=(\w+)|BlobEndpoint=https?://(\w+)\.blob\.core\.windows\.net", re.I)


class StoreUrl(NamedTuple):
    """An object or a folder in S3, Google Cloud Storage or Azure. As text, it is spelled as listings spell it.

    Attributes:
        store: a key of `SCHEMES`.
        account: the Azure account, if the URL names one.
        path: the key with a slash before it, or nothing for the bucket itself.
    """

    store: str
    account: str | None
    bucket: str
    path: str

    @classmethod
    def parse(cls, url: str) -> Self | None:
        """Return None for a local path, a URL of anything else, and one with a login."""
        scheme, _, rest = url.partition("://")
        store = _STORES.get(scheme.lower())
        if store is None:
            return None
        for form in _ACCOUNT_FORMS if store == AZURE else ():
            if found := form.fullmatch(rest):
                return cls(store, found["account"].lower(), found["bucket"], found["path"])
        found = _PLAIN_FORM.fullmatch(rest)
        return cls(store, None, found["bucket"], found["path"]) if found else None

    def __str__(self) -> str:
        host = f"@{self.account}.dfs.core.windows.net" if self.account else ""
        return f"{SCHEMES[self.store][0]}://{self.bucket}{host}{self.path}"


def canonical(url: str) -> str:
    """Return the text that all spellings of a URL share in this environment. Any other name stays as it is."""
    parsed = StoreUrl.parse(url)
    if parsed is None:
        return url
    if parsed.account and parsed.account == default_account():
        parsed = parsed._replace(account=None)
    return str(parsed)


def is_below(url: str, folder: str) -> bool:
    """Return whether a URL names this folder or something in it, however each is spelled."""
    return f"{canonical(url)}/".startswith(canonical(folder).rstrip("/") + "/")


def spellings(uri: str) -> set[str]:
    """Return the texts under which a dataset can have stored this source."""
    if member := member_of(uri):
        return {uri} | {member._replace(archive=archive).uri for archive in spellings(member.archive)}
    parsed = StoreUrl.parse(canonical(uri))
    if parsed is None:
        return {uri}
    places = [] if parsed.account else [parsed.bucket]
    if parsed.store == AZURE and (account := parsed.account or default_account()):
        places += [f"{parsed.bucket}@{account}.{service}.core.windows.net" for service in ("dfs", "blob")]
        places.append(f"{account}.dfs.core.windows.net/{parsed.bucket}")
    return {uri} | {f"{scheme}://{place}{parsed.path}" for scheme in SCHEMES[parsed.store] for place in places}


def distinct(uris: Iterable[str]) -> dict[str, str]:
    """Return the first spelling of each of these inputs, by the text that all its spellings share."""
    found: dict[str, str] = {}
    for uri in uris:
        member = member_of(uri)
        shared = member._replace(archive=canonical(member.archive)).uri if member else canonical(uri)
        found.setdefault(shared, uri)
    return found


def are_same(some: Iterable[str], others: Iterable[str]) -> bool:
    """Return whether two lists name the same inputs in the same order, however each is spelled."""
    return list(distinct(some)) == list(distinct(others))


def default_account() -> str | None:
    """Return the Azure account that a URL without one means, if that is known."""
    if _azure_option("connection_string"):
        return connected_account()
    return _azure_option("account_name").lower() or None


def connected_account() -> str | None:
    """Return the account of Azure's connection string, which adlfs uses whatever account a URL names."""
    found = _ACCOUNT_IN_CONNECTION.search(_azure_option("connection_string"))
    return (found[1] or found[2]).lower() if found else None


def _azure_option(name: str) -> str:
    """Look where adlfs does: in fsspec's configuration, where a later scheme wins, and then in the environment."""
    for scheme in reversed(SCHEMES[AZURE]):
        if value := conf.get(scheme, {}).get(name):
            return str(value)
    return os.environ.get(f"AZURE_STORAGE_{name.upper()}", "")


# ----------------------------------------------------------------------------------------------------------------------
# Recognise a URL that has a password or a signature: as exports show it, or with a renewed signature.


def unsigned(uri: str) -> str:
    """Return what stays when a file's URL is signed again. In `get?token=...`, the secret may be all that names it."""
    name = last_segment(uri)
    names_file = archive_kind(name) or name.lower().rpartition(".")[2] in (*VIDEO_SUFFIXES, "parquet")
    return without_secrets(uri) if names_file else uri


def last_segment(uri: str) -> str:
    """Return the end of a URL's path, which all of its forms share."""
    return re.split("[?#]", without_secrets(uri))[0].rpartition("/")[2]


def names_signed_url(name: str, uri: str) -> bool:
    """Whether `uri` has secrets, and `name` is its file name, or the same URL with other secrets or none."""
    shown = without_secrets(uri)
    if shown != uri and without_passwords(name) == uri:
        return True
    return shown != uri and (unsigned(name) == shown or name in (shown.rpartition("/")[2], last_segment(uri)))

"""Where a source is, as text: a path of this machine, or a URL.

Names of files need not be Unicode, but reports, tables and logs are. A path that is not Unicode is therefore written as
a file URL, `file:///films/caf%E9.mp4`, wherever names are kept; any other path stands for itself.
"""

import glob
import os
import re
import unicodedata
from collections.abc import Iterator
from urllib.parse import unquote_to_bytes

import fsspec
from fsspec.config import conf

from curation.fetch.store_urls import AZURE, StoreUrl

_SCHEME = "file://"
_GRPC_CLIENT = "GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT"
SILENT_S = 60.0
"""A server that says nothing for so long is given up; one that sends may take as long as it likes."""


def local_path(uri: str) -> str | None:
    """The path that a source's name means; None for a URL of elsewhere."""
    if uri.startswith(_SCHEME):
        return os.fsdecode(unquote_to_bytes(os.fsencode(uri.removeprefix(_SCHEME))))
    return uri if uri.startswith("/") or "://" not in uri else None


def local_uri(path: str) -> str:
    """The name of the source at a path: the path, or a file URL where it is not Unicode."""
    if is_unicode(path):
        return path
    written = os.path.abspath(path).replace("%", "%25")
    return _SCHEME + "".join(each if is_unicode(each) else f"%{os.fsencode(each)[0]:02X}" for each in written)


def on_disk(path: str) -> str:
    """The path as this disk writes it, where a list from another system writes it with `\\`, or the other Unicode form.

    Macs write letters and their accents apart. A path that is not there either way stays as it is.
    """
    forms = [unicodedata.normalize(form, path) for form in ("NFC", "NFD")]
    if ("\\" not in path and forms == [path, path]) or os.path.lexists(path):
        return path
    folder, name = os.path.split(path.replace("\\", "/"))
    if not name:
        return path
    folder = on_disk(folder)
    there = (os.path.join(folder, unicodedata.normalize(form, name)) for form in ("NFC", "NFD"))
    return next(filter(os.path.lexists, there), path)


def is_unicode(path: str) -> bool:
    """Whether a path can be written as text."""
    try:
        path.encode()
    except UnicodeEncodeError:
        return False
    return True


def readable(text: str) -> str:
    """A text with names of files in it, those that are not Unicode as a terminal shows them."""
    return os.fsencode(text).decode("utf-8", "replace")


def file_system(uri: str) -> tuple[fsspec.AbstractFileSystem, str]:
    """fsspec's file system of a source, and the path in it. A path or a web URL is left whole, even with `::`.

    The file system's `unstrip_protocol` turns its paths into URLs that open the same files in any process.

    Raises:
        ImportError, ValueError: a URL that fsspec cannot read.
    """
    path = local_path(uri)
    if path is not None:
        plain = path.startswith("/")  # `..` is then left to the system, which follows links first, as input policies do
        return fsspec.filesystem("file"), path if plain else os.path.abspath(os.path.expanduser(path))
    _configure_gcs()
    if is_web(uri := with_lower_scheme(uri)):
        from curation.fetch.web_files import WebFiles

        return WebFiles(SILENT_S), uri
    in_store = StoreUrl.parse(uri)
    try:
        if in_store and in_store.store == AZURE:
            from curation.fetch._azure_files import AzureFiles

            return AzureFiles.at(uri, in_store.account)
        fs, inside = fsspec.core.url_to_fs(uri)
    except ImportError as error:
        if in_store is None:
            raise
        raise ImportError(f"{error} (Clipmill's extra `{in_store.store}`)") from error
    if type(fs).__name__ == "S3FileSystem":
        from curation.fetch._s3_files import S3Files

        return S3Files.like(fs), str(inside)
    return _fork_safe(fs), str(inside)


def _fork_safe(fs: fsspec.AbstractFileSystem) -> fsspec.AbstractFileSystem:
    """gcsfs chooses its client when it is imported, which a program may have done before `_configure_gcs`."""
    if type(fs).__name__ != "ExtendedGcsFileSystem" or os.environ[_GRPC_CLIENT].lower() in ("true", "1"):
        return fs
    from gcsfs.core import GCSFileSystem

    return GCSFileSystem(**fs.storage_options)


def is_web(uri: str) -> bool:
    return uri.startswith(("http://", "https://"))


def without_query(uri: str) -> str:
    """Return a web address without its `?key=1`. In a path or an object's key, `?` is a character like any other."""
    return uri.partition("?")[0] if is_web(uri) else uri


def with_lower_scheme(url: str) -> str:
    """`HTTP://host/A` -> `http://host/A`."""
    return re.sub(r"^[A-Za-z][A-Za-z\d+.-]*://", lambda scheme: scheme[0].lower(), url)


def _configure_gcs() -> None:
    """By default, the client of Google's buckets ends every request after five minutes, and uses no proxy."""
    from aiohttp import ClientTimeout

    os.environ.setdefault("GCSFS_NO_TELEMETRY", "1")  # it would ask the metadata address about this machine
    # That client asks for each bucket's layout over gRPC, which crashes in a forked process such as a decoding one.
    os.environ.setdefault(_GRPC_CLIENT, "false")
    # That cache starts anew at every seek, so loading a checkpoint would take several requests for each tensor.
    os.environ.setdefault("USE_EXPERIMENTAL_ADAPTIVE_PREFETCHING", "false")
    # The options of a file system's schemes are one: those of the later scheme count.
    configured = next((scheme for scheme in ("gcs", "gs") if "session_kwargs" in conf.get(scheme, {})), "gcs")
    options = conf.setdefault(configured, {}).setdefault("session_kwargs", {})
    options.setdefault("timeout", ClientTimeout(total=None, sock_connect=SILENT_S, sock_read=SILENT_S))
    options.setdefault("trust_env", True)


# ----------------------------------------------------------------------------------------------------------------------
# Patterns. A folder that exists is no pattern, whatever its name: `Show [2020]/*.mp4` means the videos in that folder.


def is_glob(path: str) -> bool:
    return any(character in path for character in "*?[")


def split_at_pattern(fs: fsspec.AbstractFileSystem, path: str) -> tuple[str, str]:
    """Return the folders at a path's beginning that stand for themselves, with their last slash, and the rest."""
    folder = ""
    for step in path.split("/")[:-1]:
        if is_glob(step) and not fs.isdir(folder + step):
            break
        folder += f"{step}/"
    return folder, path.removeprefix(folder)


def escaped(fs: fsspec.AbstractFileSystem, pattern: str) -> str:
    """Return a pattern for `fs.glob`, in which the names of existing folders match only themselves."""
    folder, rest = split_at_pattern(fs, pattern)
    return glob.escape(folder) + rest


# WebDataset's notation for many files: `shard-{000..099}.tar` and `{train,test}.tar`.

_BRACES = re.compile(r"\{(\d{1,18})\.\.(\d{1,18})\}|\{([^{},]*(?:,[^{},]*)+)\}")


def expand_braces(uri: str) -> Iterator[str]:
    """Yield the names that a path or URL stands for. A file or folder with braces in its name stands for itself."""
    path, mark, query = uri.partition("?") if is_web(uri) else (uri, "", "")
    if not _BRACES.search(path) or (not is_web(uri) and _exists(uri)):
        yield uri
        return
    literal = ""
    for found in () if is_web(uri) else re.finditer("/", path):
        if _BRACES.search(path, len(literal), found.start()):
            if not _exists(path[: found.start()]):
                break
            literal = path[: found.end()]
    yield from (literal + each + mark + query for each in _expanded(path.removeprefix(literal)))


def _expanded(text: str) -> Iterator[str]:
    if (found := _BRACES.search(text)) is None:
        yield text
        return
    for choice in found[3].split(",") if found[3] else _numbers(found[1], found[2]):
        yield from (text[: found.start()] + choice + rest for rest in _expanded(text[found.end() :]))


def _numbers(first: str, last: str) -> Iterator[str]:
    is_padded = any(each != str(int(each)) for each in (first, last))
    low, high = sorted(map(int, (first, last)))
    return (str(number).zfill(max(len(first), len(last)) if is_padded else 0) for number in range(low, high + 1))


def _exists(uri: str) -> bool:
    try:
        fs, path = file_system(uri)
        return bool(fs.exists(path))
    except Exception:  # of whichever store it is; reading the first name will say what is wrong
        return False

"""Published weights that are downloaded once: files at a URL, and repositories of the Hugging Face hub.

They sit beside `PackagedWeights` (packaged.py) in the model registry and answer the same two questions: where is it,
and how is it had. Nothing here downloads unless `pull` is called.
"""

import hashlib
import json
import os
import re
import secrets
import sys
import urllib.request
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path

from curation.plural import plural
from curation.weights.packaged import PackagedWeights, WeightsUnavailable, file_sha256

Progress = Callable[[int, int | None], None]
"""Called with bytes so far and bytes in all (None if the server does not say)."""
_LONGEST_TIMEOUT_S = 24 * 3600  # one of years, which people set to mean none, overflows in the hub's HTTP client


def weights_dir() -> Path:
    """Where downloaded files are kept: $CLIPMILL_WEIGHTS, or ~/.cache/clipmill/weights."""
    return Path(os.environ.get("CLIPMILL_WEIGHTS") or Path.home() / ".cache" / "clipmill" / "weights")


def is_hub_name(text: str) -> bool:
    """Whether it reads `owner/name` and is no path that exists."""
    return bool(re.fullmatch(r"\w[\w.-]*/\w[\w.-]*", text)) and not Path(text).exists()


@dataclass(frozen=True)
class UrlWeights:
    """One published file.

    Attributes:
        url: where it is published.
        file: its name here, and in the archive where `url` is a zip file.
        sha256: of the file, whole or, as torchvision publishes it, its first hexadecimal digits; empty where the
            publisher gives none (the checksum found is then part of the model's name).
        about_bytes: size, from the publisher or from the number of parameters.
        licence: SPDX identifier of the weights.
        package: carries the same weights; used where it is installed and the file has not been downloaded.
    """

    url: str
    file: str
    sha256: str
    about_bytes: int | None
    licence: str
    package: PackagedWeights | None = None

    def locate(self) -> Path:
        """Path of the downloaded file. Raises WeightsUnavailable."""
        path = weights_dir() / self.file
        if not path.is_file():
            if self.package is not None:
                with suppress(WeightsUnavailable):
                    return self.package.locate()
            raise WeightsUnavailable(f"{path} is not there (published at {self.url})")
        return path

    def path(self) -> Path:
        """Path after comparing the checksum. Raises WeightsUnavailable."""
        path = self.locate()
        if self.package is not None and path != weights_dir() / self.file:
            return self.package.path()
        return checked(path, self.sha256)

    def version(self, path: Path) -> str:
        """Which file it is: the beginning of its SHA-256."""
        return file_sha256(path)[:8]

    def pull(self, progress: Progress | None = None) -> Path:
        """Download; the file appears under its name only when it is whole and has the right checksum.

        Raises:
            WeightsUnavailable: the download failed or gave another file.
        """
        target = weights_dir() / self.file
        partial = target.with_name(f"{target.name}.{secrets.token_hex(8)}.part")  # pods share process ids
        zipped = self.url.endswith(".zip") and not self.file.endswith(".zip")
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            with urllib.request.urlopen(self.url, timeout=60) as answer, open(partial, "wb") as out:
                length = answer.headers.get("Content-Length")
                total, done = (int(length) if length else None), 0
                while block := answer.read(1 << 20):
                    out.write(block)
                    done += len(block)
                    if progress is not None:
                        progress(done, total)
            if total is not None and done != total:
                raise WeightsUnavailable(
                    f"{self.url}: the connection ended after {done} of {plural(total, 'byte')}; try again"
                )
            if zipped:
                with zipfile.ZipFile(partial) as archive:
                    content = archive.read(self.file)
                partial.write_bytes(content)
            with open(partial, "rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
            if not digest.startswith(self.sha256):
                raise WeightsUnavailable(f"{self.url} has SHA-256 {digest}, expected {self.sha256}")
            os.replace(partial, target)
        except (OSError, HTTPException, zipfile.BadZipFile, zlib.error, KeyError) as error:
            what = "unzipped file" if zipped else "file"
            raise WeightsUnavailable(f"cannot download {self.url}: {error}; put the {what} at {target}") from error
        finally:
            with suppress(OSError):
                partial.unlink()
        return target


@dataclass(frozen=True)
class HubWeights:
    """A repository of the Hugging Face hub.

    Attributes:
        repo: `owner/name`.
        files: names or patterns of the files that are needed; those with plain names lead to the copy that is there.
        revision: branch, tag or commit; the commit that was found is part of the model's name.
        sha256: of the weights, where the revision is a commit: the safetensors file that `files` names, else
            `model.safetensors`.
        file: has the same weights and gives the model its name; taken where it is here already.
    """

    repo: str
    files: tuple[str, ...]
    about_bytes: int | None
    licence: str
    revision: str = "main"
    sha256: str = ""
    file: UrlWeights | None = None

    def locate(self) -> Path:
        """The snapshot folder in a cache of the hub, or `file`. Raises WeightsUnavailable."""
        if self.file is not None:
            with suppress(WeightsUnavailable):
                return self.file.locate()
        names = [name for name in self.files if "*" not in name]
        problem = f"{self.repo}@{self.revision} ({', '.join(names or self.files)}) is not in the hub's cache here"
        for folder in self._snapshots():
            if folder.is_dir() and all((folder / name).is_file() for name in names):
                try:
                    return _complete(folder)
                except WeightsUnavailable as error:  # other programs may have fetched a part of it
                    problem = str(error)
        raise WeightsUnavailable(problem)

    def _snapshots(self) -> Iterator[Path]:
        """Where it would be: in the hub's cache (`HF_HOME`), and in that of this environment, which all its users
        share."""
        from huggingface_hub import constants  # its own search imports what takes a third of a second

        for cache in (Path(constants.HF_HUB_CACHE), Path(sys.prefix, "share", "huggingface")):
            home = cache / f"models--{self.repo.replace('/', '--')}"
            ref = home / "refs" / self.revision
            yield home / "snapshots" / (ref.read_text().strip() if ref.is_file() else self.revision)
            if self.file is not None and self.sha256:  # the checksum says which model it is, whatever the commit
                yield from sorted(home.glob("snapshots/*"))

    def path(self) -> Path:
        """The folder or `file`, after comparing the checksum where there is one. Raises WeightsUnavailable."""
        path = self.locate()
        if path.is_file():
            assert self.file is not None
            return self.file.path()
        if self.sha256:
            named = (name for name in self.files if name.endswith(".safetensors") and "*" not in name)
            checked((path / next(named, "model.safetensors")).resolve(), self.sha256)
        return path

    def version(self, path: Path) -> str:
        """The commit, after which the hub's cache names a snapshot's folder; of `file` the beginning of its SHA-256."""
        return path.name[:12] if self.file is None else self.file.sha256[:8]

    def pull(self, progress: Progress | None = None) -> Path:
        """Download the snapshot; the hub's own progress bars are shown. Raises WeightsUnavailable."""
        from huggingface_hub import HfApi, constants, hf_hub_download, snapshot_download

        constants.HF_HUB_ETAG_TIMEOUT = min(constants.HF_HUB_ETAG_TIMEOUT, _LONGEST_TIMEOUT_S)
        try:
            if any("*" in name for name in self.files):
                # Many repositories hold the same weights twice.
                published = HfApi().list_repo_files(self.repo, revision=self.revision)
                safe = any(name.endswith(".safetensors") for name in published)
                wanted = [name for name in self.files if not (safe and name.endswith(".bin"))]
                snapshot_download(self.repo, revision=self.revision, allow_patterns=wanted)
            else:
                for name in self.files:
                    hf_hub_download(self.repo, name, revision=self.revision)
        except Exception as error:  # the hub's own, the disk's, and those of whichever HTTP library it uses
            reason = (
                (str(error).strip() or type(error).__name__).splitlines()[0].removesuffix(".").removesuffix(": None")
            )
            if getattr(getattr(error, "response", None), "status_code", None) in (401, 403, 404):
                reason += "; check the name and revision; for a gated model, accept its licence and run hf auth login"
            other = "copy the repository to a folder and name it"
            raise WeightsUnavailable(f"cannot download {self.repo} from the hub: {reason}; or {other}") from error
        return self.path()


@dataclass(frozen=True)
class LocalWeights:
    """Weights at a path that the user names: a file, or a folder that holds the named files."""

    at: str
    files: tuple[str, ...] = ()
    licence: str = "the user's"

    @property
    def about_bytes(self) -> int | None:
        """Size of what is there, or None."""
        path = Path(self.at)
        if path.is_file():
            return path.stat().st_size
        return sum(f.stat().st_size for f in path.rglob("*") if f.is_file()) if path.is_dir() else None

    def locate(self) -> Path:
        """The path. Raises WeightsUnavailable naming what is missing."""
        path = Path(self.at).expanduser()
        if not path.exists():
            raise WeightsUnavailable(f"{path} does not exist")
        if path.is_dir():
            for name in self.files:
                if not any(path.glob(name)):
                    raise WeightsUnavailable(f"{path} holds no {name}")
            _complete(path)
        return path

    path = locate

    def version(self, path: Path) -> str:
        """`local-` and the beginning of a SHA-256: of the file, or of the names and hashes of a folder's files."""
        if path.is_file():
            return f"local-{file_sha256(path)[:8]}"
        files = sorted(each for each in path.iterdir() if each.is_file())
        listed = "".join(f"{each.name} {file_sha256(each)}\n" for each in files)
        return f"local-{hashlib.sha256(listed.encode()).hexdigest()[:8]}"


_WEIGHT_SUFFIXES = (".safetensors", ".bin", ".pt", ".gguf")


def _complete(folder: Path) -> Path:
    """`folder`, if it holds weights, all of them where an index lists them. Raises WeightsUnavailable."""
    names = {each.name for each in folder.iterdir() if each.exists()}  # the hub's cache holds links
    for name in sorted(name for name in names if name.endswith(".index.json")):
        kind = name.removesuffix(".index.json").rpartition(".")[2]
        if not any(other.endswith(f".{kind}") for other in names) and any(
            other.endswith(_WEIGHT_SUFFIXES) for other in names
        ):
            continue  # the index of a format that was left out, because the other one is here
        listed = set(json.loads((folder / name).read_text(encoding="utf-8"))["weight_map"].values())
        if missing := sorted(listed - names):
            raise WeightsUnavailable(
                f"{folder} lacks {missing[0]} ({len(missing)} of {plural(len(listed), 'file')} of weights)"
            )
    if not any(name.endswith(_WEIGHT_SUFFIXES) for name in names):
        raise WeightsUnavailable(
            f"{folder} holds no weights (no file {' or '.join('*' + s for s in _WEIGHT_SUFFIXES)})"
        )
    return folder


def checked(path: Path, sha256: str) -> Path:
    """`path`, if its SHA-256 starts with `sha256`. Raises WeightsUnavailable."""
    found = file_sha256(path)
    if not found.startswith(sha256):
        raise WeightsUnavailable(f"{path} has SHA-256 {found}, expected {sha256}; delete it and pull it again")
    return path

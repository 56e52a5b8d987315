"""Whether a local disk will hold a job's dataset: estimated before the job, and measured while it runs."""

import shutil
import time

from curation.plural import plural
from curation.storage.storage import Storage
from pipelines.errors import Refused
from pipelines.job.status.live import Progress
from pipelines.spec import Spec

_SPARE_BYTES = 64 * 2**20
_CLIP_BYTES = {"keyframe": 1.0, "smart": 1.5, "exact": 3.0}  # for a byte of web video in H.264
_ENCODED_BYTES = 5.0  # for a byte in a codec that is not copied; two videos in VP8 took 2.3 and 5.1
ENCODED_FILES = r"(?i)\.(webm|og[gmv]|flv|wmv|asf|rm|rmvb|3gp)($|\?)"
"""The names of files that often hold such a codec at a low bit rate. No video is opened before the job."""
_EVERY_S = 5.0
_LEAST_DONE = 0.02  # of the sources' bytes, before their rate counts


def check_space(storage: Storage, sources: int, size: int, growth: float = 1.0) -> list[str]:
    """Return a warning if the disk may not hold `growth` times the sources' `size` in bytes.

    Raises:
        Refused: it would not even hold a copy of them.
    """
    if not (storage.is_local and sources):
        return []
    free, expected = _free_bytes(storage), growth * size + _SPARE_BYTES
    need = f"{_gigabytes(free)} free, the clips of {plural(sources, 'source')} may need {_gigabytes(expected)}"
    if free < size + _SPARE_BYTES:
        raise Refused(f"{storage.root}: no space: {need}; free some, or choose another output folder")
    return [f"{storage.root}: little space: {need}"] if free < expected else []


def expected_growth(spec: Spec, encoded: float = 0.0) -> float:
    """Return the bytes of clips and shards for a byte of the sources, if all footage is kept.

    Args:
        encoded: the fraction of the sources' bytes that is in `ENCODED_FILES`.
    """
    clip_bytes = encoded * _ENCODED_BYTES + (1 - encoded) * _CLIP_BYTES[spec.clips.mode]
    return clip_bytes * (2 if _writes_shards(spec) else 1)


class SpaceWatch:
    """Warns once if the disk fills too fast for the rest of a job. What others write to it counts too."""

    def __init__(self, spec: Spec, storage: Storage, progress: Progress) -> None:
        self._spec, self._storage, self._progress = spec, storage, progress
        self._is_watching = storage.is_local and progress.bytes > 0
        self._free_at_first = _free_bytes(storage) if self._is_watching else 0
        self._checked_at = time.monotonic()

    def check(self) -> None:
        """Look at the disk, unless that was done just now."""
        if not self._is_watching or time.monotonic() - self._checked_at < _EVERY_S:
            return
        self._checked_at = time.monotonic()
        done = self._progress.bytes_done / self._progress.bytes
        if done < _LEAST_DONE:
            return
        free = _free_bytes(self._storage)
        used = self._free_at_first - free
        needed = used / done - used
        if _writes_shards(self._spec):
            needed += used / done
        if needed > free:
            self._is_watching = False
            rate = f"at this rate the job needs {_gigabytes(needed)} more, and {_gigabytes(free)} are free"
            self._progress.warn([f"{self._storage.root}: {rate}; free some space before the disk is full"])


def _writes_shards(spec: Spec) -> bool:
    return spec.shards.write and spec.input.partition is None


def _free_bytes(storage: Storage) -> int:
    return shutil.disk_usage(storage.path()).free


def _gigabytes(size: float) -> str:
    return f"{size / 1e9:.2f} GB"

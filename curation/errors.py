"""The two ways in which an item can fail. Each carries a short stable reason that is stored, counted and shown."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from curation.url_secrets import PublicError

NO_AUDIO = "no_audio"
"""Why a clip without an audio track has no audio scores. Nothing went wrong, so it is not counted as a failure."""
NOT_APPLICABLE = (NO_AUDIO, "still", "flat", "too_short", "too_small")
"""The reasons of a score that does not apply to a clip. Pages do not list them among what went wrong."""


class CannotDecode(PublicError):
    """A source that cannot be read as video. `reason` is a stable slug, the message is for a person."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class CannotScore(Exception):
    """A clip that a measure cannot take. It is stored as an error beside the score, never as a number."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


# ----------------------------------------------------------------------------------------------------------------------
# A full temporary folder is reported as that, and not as a full output.

_FULL_DISK = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@contextmanager
def writing_scratch(path: str | os.PathLike[str]) -> Iterator[None]:
    """Name this temporary file and the way out if the block fills its disk. A failed `write` names no file itself."""
    try:
        yield
    except OSError as error:
        if error.errno not in _FULL_DISK or error.filename not in (None, os.fspath(path)):
            raise
        reason = f"{os.strerror(error.errno)}; free space there, or name another folder in TMPDIR"
        raise OSError(error.errno, reason, os.fspath(path)) from error

"""Tell a read or write that may work later from one that a person must mend, and try the first kind again.

The kind is the exception's class, so it survives pickling between processes: a passing fault stays an `OSError`, and
whoever finds that the data itself is wrong raises an error of another class.
"""

import errno
import logging
import time
from collections.abc import Callable, Iterator

from curation.dataset.shard_listing import VersionError
from curation.fetch.failures import is_refusal
from curation.storage.fence import Revoked
from curation.stored_records import NewerFormat

log = logging.getLogger("clipmill.train")

PATIENCE_S = 300.0
"""How long the pauses between attempts add up to. It outlasts a store's failover or the restart of a file server."""
_FIRST_PAUSE_S = 0.5
_LONGEST_PAUSE_S = 10.0

_PERMANENT_KINDS = (FileNotFoundError, FileExistsError, PermissionError, IsADirectoryError, NotADirectoryError)
_PERMANENT_CODES = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EROFS, errno.EINVAL, errno.ENAMETOOLONG, errno.ELOOP}


def is_passing(error: BaseException) -> bool:
    """Return whether the same read or write may work later, without anybody's help."""
    if not isinstance(error, OSError) or isinstance(error, (*_PERMANENT_KINDS, VersionError, NewerFormat)):
        return False
    return error.errno not in _PERMANENT_CODES and not is_refusal(error.__cause__)


def pauses() -> Iterator[float]:
    """Yield growing pauses in seconds, until they add up to `PATIENCE_S`."""
    pause_s, total_s = _FIRST_PAUSE_S, 0.0
    while total_s < PATIENCE_S:
        yield pause_s
        total_s += pause_s
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)


def retry[Result](work: Callable[[], Result], what: str) -> Result:
    """Call `work` until it has no passing fault. The first fault is logged, and the last is raised.

    Args:
        what: names the work in the log, as in "reading 000003.tar".
    """
    began = time.monotonic()
    for attempt, pause_s in enumerate(pauses()):
        try:
            return work()
        except Revoked:  # only another attempt can do it
            raise
        except OSError as error:
            if not is_passing(error) or time.monotonic() - began > PATIENCE_S:  # a client may have its own retries
                raise
            if attempt == 0:
                log.warning("%s failed (%s); trying again for up to %.0f s", what, error, PATIENCE_S)
        time.sleep(pause_s)
    return work()

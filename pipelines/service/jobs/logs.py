"""A job's log: the output of all its attempts, kept in its dataset directory."""

from contextlib import suppress
from functools import lru_cache

from curation.storage.storage import Storage
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable, UnknownRayJob
from pipelines.service.jobs.record import (
    Record,
)

LOG = "service.log"
_LOG_BYTES = 16 << 20
_FOLLOWED_JOBS = 32
_IN_PROGRESS_LINES = " so far"


def saved_log(storage: Storage) -> str:
    try:
        return storage.read(LOG).decode("utf-8", "replace")
    except FileNotFoundError:
        return ""


def log_so_far(storage: Storage, record: Record) -> str:
    """`saved_log`, which is read once while a job waits or an attempt runs: followers ask every second."""
    return saved_log(storage) if record.ended else _before_attempt(storage.uri, record.ray_id, record.launched)


@lru_cache(_FOLLOWED_JOBS)
def _before_attempt(root: str, ray_id: str, is_launched: bool) -> str:
    return saved_log(Storage(root))


def save_log(storage: Storage, ray: RayJobs, record: Record) -> None:
    """Keep what an attempt has printed: Ray forgets it with its cluster."""
    with suppress(RayUnreachable, UnknownRayJob, OSError):
        text = ray.logs(record.ray_id)
        head = headline(record)
        saved = saved_log(storage)
        if head not in saved:
            whole = (saved + head + text).encode()
            storage.write(LOG, whole[-_LOG_BYTES:])


def last_message(storage: Storage, record: Record) -> str | None:
    """The last thing that a job said about itself in this attempt unless it then made progress, or a run's error."""
    printed, mark = saved_log(storage).rpartition(headline(record))[2], "Error: "
    if record.kind == "job":
        printed, mark = printed.rpartition(_IN_PROGRESS_LINES)[2], "clipmill: "
    said = [line for line in printed.splitlines() if line.startswith(mark)]
    if not said:
        return None
    return said[-1].removeprefix(mark).replace(f"see {storage.root}/sources", "the page Errors says why")


def headline(record: Record) -> str:
    return f"--- attempt {record.attempt}, started {record.started}\n"

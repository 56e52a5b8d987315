"""Whose turn it is: a limit on running jobs, and fair order between owners.

Running jobs divide the cluster among themselves (`pipelines.job.resources.share`). A job starts only while the least
needs of all (`Record.cpus`) fit together, so that none waits for ever for actors that it must have.
"""

from collections import Counter
from collections.abc import Sequence

from pipelines.service.record import Record


def next_to_start(queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float) -> Record | None:
    """The queued job that is to start now; None while there is no room.

    The owner with the fewest active jobs comes first, then the one who has waited longest since a job of theirs was
    started, then the one whose job was submitted first. An owner's own jobs run in the order of their submission.
    A job that does not fit into the CPUs that are left waits, and so do those after it: else small jobs would keep a
    large one waiting for ever.

    Args:
        queued: jobs that wait.
        active: jobs that are starting, running or stopping.
        limit: how many may be active.
        cpus: of the cluster.
    """
    if not queued or len(active) >= limit:
        return None
    first = _first_in_line(queued, active)
    return first if _fits(first, active, cpus) else None


def why_waiting(record: Record, queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float) -> str:
    """Why `next_to_start` does not start this queued job, in words that follow its name."""
    running = " or ".join(sorted(each.id for each in active))
    if len(active) >= limit:
        return f"waits for {running} to end: the service runs {limit} job{'s' if limit > 1 else ''} at a time"
    first = _first_in_line(queued, active)
    if first.id != record.id:
        return f"waits behind {first.id}, whose turn is next"
    if _fits(record, active, cpus):
        return "is about to start"
    taken = f", of which running jobs need {sum(each.cpus for each in active):g}" if active else ""
    return f"waits for CPUs: it needs {record.cpus:g}, and the cluster has {cpus:g}{taken}"


def _first_in_line(queued: Sequence[Record], active: Sequence[Record]) -> Record:
    running = Counter(record.owner for record in active)
    last_start = {record.owner: record.started or "" for record in sorted(active, key=lambda each: each.started or "")}
    return min(
        queued,
        key=lambda record: (running[record.owner], last_start.get(record.owner, ""), record.submitted, record.id),
    )


def _fits(record: Record, active: Sequence[Record], cpus: float) -> bool:
    return record.cpus <= cpus - sum(each.cpus for each in active) + 1e-6

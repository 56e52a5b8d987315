"""Whose turn it is, among jobs and training runs: a limit on running jobs, and fair order between owners.

Running jobs divide the cluster among themselves (`pipelines.job.resources.share`), and a run takes its workers out of
their shares. Either starts only while the least needs of all (`Record.cpus` and `gpus`) fit together, so that none
waits for ever for actors that it must have.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from pipelines.service.record import Record

_ROUNDING = 1e-6


def next_to_start(
    queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float = 0.0
) -> Record | None:
    """The queued job or run that is to start now; None while there is no room.

    The owner with the fewest active jobs comes first, then the one who has waited longest since a job of theirs was
    started, then the one whose job was submitted first. An owner's own jobs run in the order of their submission.
    A job that does not fit into what is left waits, and so do those after it: else small jobs would keep a large one
    waiting for ever. But a run can last for weeks, so whoever waits for one holds up only other runs.

    Args:
        queued: jobs that wait.
        active: jobs that are starting, running or stopping.
        limit: how many may be active. Runs do not count, and samples are made one at a time.
        cpus, gpus: of the cluster.
    """
    return next((record for record, why in _obstacles(queued, active, limit, cpus, gpus) if why is None), None)


def why_waiting(
    record: Record, queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float = 0.0
) -> str:
    """Why `next_to_start` does not start this queued job, in words that follow its name."""
    obstacles = _obstacles(queued, active, limit, cpus, gpus)
    return next((why for each, why in obstacles if each.id == record.id), None) or "is about to start"


def _obstacles(
    queued: Sequence[Record], active: Sequence[Record], limit: int, cpus: float, gpus: float
) -> Iterator[tuple[Record, str | None]]:
    """Yield the queued jobs in their order, each with what it waits for."""
    jobs = sorted(each.id for each in active if each.kind == "job")
    runs = [each for each in active if each.kind == "run"]
    samples = [each.id for each in active if each.kind == "sample"]
    at_a_time = f"the service runs {limit} job{'s' if limit > 1 else ''} at a time"
    ahead_of: dict[str, str] = {}  # by kind
    for record in _in_line(queued, active):
        if record.kind == "job" and len(jobs) >= limit:
            yield record, f"waits for {' or '.join(jobs)} to end: {at_a_time}"
        elif record.kind == "sample":  # it is short, so it overtakes; between two of them, the others get their turn
            yield record, "waits for another sample to end" if samples else _lack(record, active, cpus, gpus)
        elif record.kind in ahead_of:
            yield record, f"waits behind {ahead_of[record.kind]}, whose turn is next"
        else:
            yield record, _lack(record, active, cpus, gpus)
            ahead_of.setdefault("run", record.id)
            if (record.kind == "job" and not runs) or _lack(record, runs, cpus, gpus) is None:
                ahead_of.setdefault("job", record.id)


def _in_line(queued: Sequence[Record], active: Sequence[Record]) -> list[Record]:
    running = Counter(record.owner for record in active)
    last_start = {record.owner: record.started or "" for record in sorted(active, key=lambda each: each.started or "")}
    return sorted(
        queued,
        key=lambda record: (running[record.owner], last_start.get(record.owner, ""), record.submitted, record.id),
    )


def _lack(record: Record, active: Sequence[Record], cpus: float, gpus: float) -> str | None:
    """Say what is missing beside the active jobs, and who has it. Only jobs can share a GPU."""
    with_gpus = {each.id: each.gpus for each in active if each.gpus and {record.kind, each.kind} != {"job"}}
    if record.gpus and (record.kind != "job" or with_gpus) and record.gpus > gpus - sum(with_gpus.values()):
        return _shortage("GPUs", record.gpus, gpus, with_gpus)
    with_cpus = {each.id: each.cpus for each in active}
    if record.cpus > cpus - sum(with_cpus.values()) + _ROUNDING:
        return _shortage("CPUs", record.cpus, cpus, with_cpus)
    return None


def _shortage(what: str, needed: float, there: float, taken: dict[str, float]) -> str:
    others = " and ".join(f"{name} needs {amount:g}" for name, amount in sorted(taken.items()))
    return f"waits for {what}: it needs {needed:g}, and the cluster has {there:g}{others and ', of which '}{others}"

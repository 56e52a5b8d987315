"""Whose turn it is: nobody waits behind somebody else's long list, and nothing is started that does not fit."""

from hypothesis import given
from hypothesis import strategies as st

from pipelines.service.jobs.record import Record
from pipelines.service.jobs.scheduler import next_to_start, why_waiting


def record(name: str, owner: str, at: int, cpus: float = 1.0, **more: object) -> Record:
    return Record(name, owner, f"2026-01-01T00:00:{at:02d}Z", cpus, **more)  # type: ignore[arg-type]


def order(queued: list[Record], limit: int, cpus: float) -> list[str]:
    """The order in which jobs start when the one that runs longest always ends next."""
    active: list[Record] = []
    started: list[str] = []
    clock = 0
    while queued:
        chosen = next_to_start(queued, active, limit, cpus)
        if chosen is None:
            assert active, "nothing runs, and yet nothing is started"
            active.pop(0)
            continue
        clock += 1
        queued.remove(chosen)
        active.append(chosen.but(started=f"{clock:04d}", launched=True))
        started.append(chosen.id)
    return started


def test_owners_take_turns() -> None:
    queued = [record(f"a{k}", "ann", k) for k in range(4)] + [record(f"b{k}", "bob", 10 + k) for k in range(2)]
    assert order(queued, limit=2, cpus=8) == ["a0", "b0", "a1", "b1", "a2", "a3"]


def test_a_run_that_a_shrunken_cluster_cannot_hold_lets_jobs_pass() -> None:
    queued = [record("run", "ann", 0, cpus=8, kind="run"), record("job", "bob", 1)]
    assert next_to_start(queued, [], limit=3, cpus=4) == queued[1]


def test_a_large_job_is_not_passed_by_small_ones_for_ever() -> None:
    active = [record("r", "ann", 0, cpus=2, started="1", launched=True)]
    queued = [record("large", "bob", 1, cpus=4), record("small", "ann", 2, cpus=1)]
    assert next_to_start(queued, active, limit=3, cpus=4) is None
    assert next_to_start(queued, [], limit=3, cpus=4) == queued[0]
    assert [why_waiting(each, queued, active, limit=3, cpus=4) for each in queued] == [
        "waits for CPUs: it needs 4, and the cluster has 4, of which r needs 2",
        "waits behind large, whose turn is next",
    ]


def run(name: str, owner: str, at: int, gpus: float, **more: object) -> Record:
    return record(name, owner, at, kind="run", gpus=gpus, **more)


def test_a_run_needs_no_free_place_among_the_jobs_and_takes_none() -> None:
    job = record("job", "ann", 0, started="1", launched=True)
    queued = [record("next", "bob", 1), run("run", "bob", 2, gpus=8)]
    assert next_to_start(queued, [job], limit=1, cpus=8, gpus=8) == queued[1]
    assert next_to_start(queued[:1], [queued[1]], limit=1, cpus=8, gpus=8) == queued[0]


def test_a_run_leaves_a_job_its_least_gpus_and_names_it() -> None:
    job = record("captions", "ann", 0, gpus=1, started="1", launched=True)
    assert next_to_start([run("small", "bob", 1, gpus=7)], [job], limit=2, cpus=8, gpus=8)
    queued = [run("large", "bob", 1, gpus=8), record("later", "ann", 2)]
    assert [why_waiting(each, queued, [job], limit=2, cpus=8, gpus=8) for each in queued] == [
        "waits for GPUs: it needs 8, and the cluster has 8, of which captions needs 1",
        "waits behind large, whose turn is next",
    ]


def test_whoever_waits_for_a_run_holds_up_no_job() -> None:
    active = [run("weeks", "ann", 0, gpus=8, started="1", launched=True)]
    queued = [run("second", "bob", 1, gpus=8), record("captions", "bob", 2, gpus=1), run("on-cpus", "bob", 3, gpus=0)]
    queued.append(record("cuts", "bob", 4))
    assert [why_waiting(each, queued, active, limit=2, cpus=8, gpus=8) for each in queued] == [
        "waits for GPUs: it needs 8, and the cluster has 8, of which weeks needs 8",
        "waits for GPUs: it needs 1, and the cluster has 8, of which weeks needs 8",
        "waits behind second, whose turn is next",
        "is about to start",
    ]


def test_jobs_still_share_one_gpu() -> None:
    job = record("first", "ann", 0, gpus=1, started="1", launched=True)
    assert next_to_start([record("second", "bob", 1, gpus=1)], [job], limit=2, cpus=8, gpus=1)


jobs = st.lists(st.tuples(st.sampled_from(["ann", "bob", "cid"]), st.integers(0, 59), st.integers(1, 4)), max_size=12)


@given(jobs=jobs, limit=st.integers(1, 4), cpus=st.integers(4, 8))
def test_every_job_starts_and_an_owners_jobs_start_in_order(
    jobs: list[tuple[str, int, int]], limit: int, cpus: int
) -> None:
    queued = [record(f"{k:02d}", owner, at, share) for k, (owner, at, share) in enumerate(jobs)]
    started = order(list(queued), limit, cpus)
    assert sorted(started) == [each.id for each in queued]
    for owner in {each.owner for each in queued}:
        mine = sorted((each for each in queued if each.owner == owner), key=lambda each: (each.submitted, each.id))
        assert [name for name in started if name in {each.id for each in mine}] == [each.id for each in mine]

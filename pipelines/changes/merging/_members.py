"""The parts that a merge is asked for, and whether they are all there and finished. Errors are Refused."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count, groupby
from urllib.parse import urlsplit

from curation.dataset.parts import Part, Parts, canonical_uri, read_parts
from curation.fetch.location import escaped, local_uri
from curation.plural import plural
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.scores.stamps import Stamps, table_files
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.catalog.words.formatting import some_of
from pipelines.errors import Refused
from pipelines.inputs.partition import Partition, read_seen
from pipelines.job.status.live import read_live
from pipelines.spec import Spec, SpecError
from pipelines.spec.changes import resolve
from pipelines.store.dependents import was_part


@dataclass(frozen=True)
class Member:
    """A part, opened. `files`: its tables as they were when it was checked."""

    part: Part
    dataset: Dataset
    spec: Spec
    files: Stamps

    def __str__(self) -> str:
        return str(self.dataset)


@contextmanager
def reading(name: object) -> Iterator[None]:
    """Name the part that cannot be read."""
    try:
        yield
    except SpecError as error:
        raise Refused(str(error)) from None
    except (OSError, ValueError, ImportError) as error:  # Arrow's faults are ValueErrors
        raise Refused(f"{name} cannot be read: {str(error).splitlines()[0]}") from None


def open_members(
    names: Sequence[str], output: Storage, before: Parts, partial: bool, warnings: list[str]
) -> tuple[list[Member], tuple[str, ...]]:
    """The parts of an earlier merge that are still there, then the new ones in the order of `names`.

    `partial`: go on without those that are missing or unfinished, which are named in the second result.
    """
    named = dict(_datasets(names, output))
    former = _former_parts(before, output, named, warnings)
    asked = {uri: uri for uri in former} | named
    keys = count(1 + max((int(part.key) for part in before.parts), default=-1))
    members, begun, problems = [], [], []
    for uri, name in asked.items():
        with reading(name):
            dataset = Dataset(name)
            if not dataset.storage.exists("job.yaml"):
                what = "is no dataset (it has no job.yaml)" if dataset.storage.exists() else "does not exist"
                problems.append(f"{name} {what}")
                continue
            _check_not_circular(dataset.storage, output)
            part = Part.at(former[uri].key if uri in former else str(next(keys)), dataset.storage, output)
            part = replace(part, models=former[uri].models) if uri in former else part
            member = Member(part, dataset, resolve(name, ()), table_files(dataset))
            problem = _why_unfinished(member)
        begun.append(member)
        if problem is None:
            members.append(member)
        elif uri in former:
            raise Refused(f"{problem}; {output.root} has clips of it, so finish it first, with its own command")
        else:
            problems.append(problem)
    problems = [*_missing_partitions(begun), *problems]
    if problems and not (partial and members):
        way_out = "; finish these with their own commands, or merge the rest with --partial" if members else ""
        raise Refused(some_of(problems, "; ") + way_out)
    if not members:
        raise Refused("name at least one dataset to merge")
    warnings += [f"left out: {problem}" for problem in problems]
    warnings += _differing_inputs(members)
    return members, tuple(problems)


def _former_parts(before: Parts, output: Storage, named: Collection[str], warnings: list[str]) -> dict[str, Part]:
    """Return the parts of the last merge by their canonical uris. One that has moved is looked for in `named`."""
    found: dict[str, Part] = {}
    for part in before.parts:
        with reading(part.uri):
            storage = Storage(part.location(output))
            uri = canonical_uri(storage) if storage.exists("job.yaml") else None
            # In a copy of the whole folder, a renamed part's old address still leads to its original.
            is_in_place = uri and part.relative in (None, Part.at(part.key, storage, output).relative)
            if not is_in_place and uri not in named:
                unknown = (each for each in named if each not in found)
                uri = next((each for each in unknown if was_part(Storage(each), Dataset(output.uri), part.key)), uri)
            if uri == canonical_uri(storage) and not is_in_place:
                warnings.append(f"{output.root} has moved without its part {part.relative}; using {storage.root}")
        if uri is not None:
            found[uri] = part
    return found


def _datasets(names: Sequence[str], output: Storage) -> Iterator[tuple[str, str]]:
    """Canonical uri and name, with globs expanded. A glob may match the output too."""
    for name in names:
        with reading(name):
            if "://" in name and urlsplit(name).password:
                raise Refused("the URL of a part has a password, which parts.json would store; use the environment")
            storage = Storage(name)
            found = [storage]
            if {"*", "?", "["}.intersection(name) and not storage.exists():
                found = list(map(Storage, _matches(storage)))
                if not found:
                    raise Refused(f"{name} matches no dataset")
            for each in found:
                if canonical_uri(each) != canonical_uri(output):
                    yield canonical_uri(each), each.root


def _matches(pattern: Storage) -> list[str]:
    pattern.fs.invalidate_cache()
    folders = pattern.fs.glob(escaped(pattern.fs, pattern.path()))  # with /job.yaml, a store would list every object
    uris = [local_uri(each) if pattern.is_local else pattern.fs.unstrip_protocol(each) for each in sorted(folders)]
    return [uri for uri in uris if Storage(uri).exists("job.yaml")]


def _check_not_circular(part: Storage, output: Storage) -> None:
    for inner in (read_parts(part) or Parts()).parts:
        storage = Storage(inner.location(part))
        if canonical_uri(storage) == canonical_uri(output):
            raise Refused(f"{part.root} was merged from {output.root}; choose another output folder")
        _check_not_circular(storage, output)


def _why_unfinished(member: Member) -> str | None:
    dataset, partition = member.dataset, member.spec.input.partition
    name = f"{member}" if partition is None else f"partition {partition} in {member}"
    if live := read_live(dataset.storage):
        state = "is unfinished, and may still be running" if live.running else "is unfinished"
        total = plural(live.sources, live.unit.removesuffix("s"))
        return f"{name} {state} ({live.stage}, {live.sources_done} of {total})"
    if dataset.storage.exists(REMOVAL):
        return f"{name} has an unfinished `clipmill remove`"
    sources = dataset.part_files("sources")
    if not sources or any("live" in each for each in sources) or dataset.compaction() is not None:
        return f"{name} is unfinished"
    return None


def _jobs(members: Sequence[Member]) -> Iterator[dict[Partition, Member]]:
    """The partitions by job. Jobs with the same number of partitions are told apart by their inputs."""
    by_total: dict[int, list[tuple[Partition, Member]]] = defaultdict(list)
    for member in members:
        if member.spec.input.partition is not None:
            partition = Partition.parse(member.spec.input.partition)
            by_total[partition.total].append((partition, member))
    for same in by_total.values():
        is_one_job = len(dict(same)) == len(same)
        jobs: dict[object, dict[Partition, Member]] = defaultdict(dict)
        for partition, member in same:
            jobs[None if is_one_job else read_seen(member.dataset.storage)][partition] = member
        yield from jobs.values()


def _missing_partitions(members: Sequence[Member]) -> Iterator[str]:
    for job in _jobs(members):
        total = next(iter(job)).total
        missing = [number for number in range(total) if Partition(number, total) not in job]
        runs = [[number for _, number in run] for _, run in groupby(enumerate(missing), lambda pair: pair[1] - pair[0])]
        names = [f"{run[0]}/{total}" + (f" to {run[-1]}/{total}" if run[1:] else "") for run in runs]
        if missing == [0]:
            yield f"partition 0/{total} (or {total}/{total}, which is the same) is missing"
        elif missing:
            yield f"partitions {some_of(names)} are missing" if missing[1:] else f"partition {names[0]} is missing"


def _differing_inputs(members: Sequence[Member]) -> Iterator[str]:
    for job in _jobs(members):
        seen = {str(member): found for member in job.values() if (found := read_seen(member.dataset.storage))}
        if len(votes := Counter(seen.values())) > 1:
            fullest = max(votes, key=lambda each: (each.inputs, votes[each]))
            example = next(name for name, found in seen.items() if found == fullest)
            others = (f"{name} ({found.inputs})" for name, found in seen.items() if found != fullest)
            yield (
                f"videos may be missing: {example} chose from {fullest.inputs} inputs, but there were others for "
                f"{some_of(others)}; run these again with the same inputs, then merge again"
            )

"""Where a running job is: `Progress` in its own process, and progress.json for whoever looks at its dataset from
elsewhere (the dashboard, a service).

The job's driver writes it every few seconds beside job.yaml, and removes it when the job is finished. A job that ended
otherwise leaves it there: with the reason in `ended` when it could still say so, and with a `written` that stays behind
when it was killed. The file says nothing that the dataset needs: losing it loses nothing.
"""

import json
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from itertools import islice
from typing import Literal, NamedTuple

from curation.storage.attempts import with_claims
from curation.storage.fence import Revoked
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from curation.url_secrets import public
from pipelines.report.usage import Usage, UsageLog, parse_usage

NAME = "progress.json"
EVERY_S = 2.0
SILENT_S = 60.0  # without a word for so long, a job is taken for dead; clocks of two machines may differ by seconds
_NEXT = 10
_TOGETHER_S = 2.0  # the results of one batch, or of actors that started together, arrive within so long
_ENOUGH_DONE, _ENOUGH_S = 0.05, 60.0  # a rate is known once it was measured on this fraction, or for so long


class _Mark(NamedTuple):
    """This fraction of the work was done at this time."""

    done: float
    at_s: float


@dataclass
class Progress:
    """What a display shows while a job runs. Counts include what earlier runs of the job have done.

    Where clips are scored that are there already (`unit`), these are what is counted instead of sources.
    """

    unit: Literal["videos", "clips"] = "videos"
    sources: int = 0
    sources_done: int = 0
    earlier: int = 0  # of the sources done, those that an earlier run did
    bytes: int = 0  # of the sources of this run
    bytes_done: int = 0
    clips: int = 0
    video_s: float = 0.0  # of the sources finished in this run
    failed: int = 0
    waiting: dict[str, None] = field(default_factory=dict)  # uris of the sources that are under way
    later: int = 0  # sources that are not yet
    warnings: list[str] = field(default_factory=list)  # what models said: a batch that was halved
    stage: str = "starting"
    began: float = field(default_factory=time.monotonic)
    _parts: dict[str, tuple[int, float, float]] = field(default_factory=dict)  # by uri: what `count_part` has counted
    usage: UsageLog = field(default_factory=UsageLog, compare=False, repr=False)
    _first: _Mark | None = None  # the first results of a pass, which had to wait for workers and models
    _latest: _Mark | None = None  # the latest that came after those

    def warn(self, lines: Iterable[str]) -> None:
        """Add the warnings that it does not have yet."""
        self.warnings += [line for line in lines if line not in self.warnings]

    @property
    def elapsed_s(self) -> float:
        """Wall seconds of this run."""
        return time.monotonic() - self.began

    def start_counting(self, unit: Literal["videos", "clips"], stage: str, number: int) -> None:
        """Begin a further pass, over so many videos or clips."""
        self.unit, self.stage, self.sources = unit, stage, number
        self.sources_done = self.earlier = self.bytes = self.bytes_done = self.failed = 0
        self.video_s = 0.0
        self._first = self._latest = None

    def count_scored(self, clips: int, size: int) -> None:
        """Count clips of so many bytes as scored."""
        self.sources_done += clips
        self.bytes_done += size
        self._mark(self.sources_done / self.sources)

    def count_part(self, uri: str, size: int | None, fraction: float, duration_s: float) -> None:
        """Count this fraction of an unfinished video as done, in place of the one before."""
        self._forget_part(uri)
        self._parts[uri] = part = int(fraction * (size or 0)), fraction * duration_s, fraction
        self._add_video(*part[:2])

    def count_video(self, uri: str, size: int | None, duration_s: float | None, status: str) -> None:
        """Count a video as finished."""
        self._forget_part(uri)
        self.waiting.pop(uri, None)
        self.sources_done += 1
        self.failed += status == "failed"
        self._add_video(size or 0, duration_s or 0.0)

    def _forget_part(self, uri: str) -> None:
        size, duration_s, _ = self._parts.pop(uri, (0, 0.0, 0.0))
        self.bytes_done -= size
        self.video_s -= duration_s

    def _add_video(self, size: int, duration_s: float) -> None:
        """Half of the work goes by bytes and half by videos: a large file has a high bit rate, so a byte costs less."""
        self.bytes_done += size
        self.video_s += duration_s
        videos = self.sources_done - self.earlier + sum(fraction for *_, fraction in self._parts.values())
        by_videos = videos / max(1, self.sources - self.earlier)
        self._mark((by_videos + self.bytes_done / self.bytes) / 2 if self.bytes else by_videos)

    def _mark(self, done: float) -> None:
        first_s = self._first.at_s if self._first else self.elapsed_s
        if self.elapsed_s - first_s < _TOGETHER_S:
            self._first = _Mark(done, first_s)
        else:
            self._latest = _Mark(done, self.elapsed_s)

    @property
    def left_s(self) -> float | None:
        """Wall seconds left, at the rate since the first results. None until that is known."""
        first, latest = self._first, self._latest
        if first is None or latest is None:
            return None
        done, took_s = latest.done - first.done, latest.at_s - first.at_s
        if done <= 0 or (done < _ENOUGH_DONE and took_s < _ENOUGH_S):
            return None
        return round(max(0.0, 1 - latest.done) * took_s / done, 1)


@dataclass(frozen=True)
class LiveJob:
    """A running job as it last described itself. Counts include what earlier runs of the job have done."""

    stage: str  # starting, curating, scoring or embedding, compacting, concepts, deciding, writing shards, reporting
    sources: int
    sources_done: int
    failed: int
    clips: int
    waiting: int  # sources in the queue or at work
    next: list[str]  # the uris of the first of those
    video_s: float  # of the sources finished in this run
    elapsed_s: float  # wall seconds of this run
    left_s: float | None  # wall seconds left, None while that cannot be told
    written: float  # when this was written, seconds since 1970
    ended: str | None = None  # why the job stopped before it was finished
    unit: str = "videos"  # what `sources` counts: see `Progress`
    usage: Usage | None = None  # of the last half minute, while stages run
    service_job: str | None = None  # its ID, if the service has started it

    @property
    def silent_s(self) -> float:
        """Seconds since the job last said a word."""
        return max(0.0, time.time() - self.written)

    @property
    def running(self) -> bool:
        """Whether the job seems to be alive."""
        return self.ended is None and self.silent_s < SILENT_S

    @property
    def how_to_resume(self) -> str:
        """A sentence for a job that has stopped."""
        if self.service_job:
            return "Resume it on the page Jobs."
        return "Run its command again to resume it."


def describe(progress: Progress, ended: str | None = None) -> LiveJob:
    """A job's progress as others may see it."""
    return LiveJob(
        stage=progress.stage,
        sources=progress.sources,
        sources_done=progress.sources_done,
        failed=progress.failed,
        clips=progress.clips,
        waiting=len(progress.waiting) + progress.later,
        next=list(islice(progress.waiting, _NEXT)),  # one step of the interpreter: the driver changes it meanwhile
        video_s=round(progress.video_s, 3),
        elapsed_s=round(progress.elapsed_s, 1),
        left_s=progress.left_s,
        written=time.time(),
        ended=ended,
        unit=progress.unit,
        usage=progress.usage.recent(),
        service_job=os.environ.get("CLIPMILL_JOB"),
    )


def read_live(storage: Storage) -> LiveJob | None:
    """What the job of a dataset last said; None without a job, or if its file is damaged. Raises NewerFormat."""
    try:
        fields = parse_record(dict, storage.read(NAME), storage.url(NAME))
        usage = parse_usage(fields.pop("usage", None))  # a damaged one must not hide the job
        return replace(parse_record(LiveJob, fields, storage.url(NAME)), usage=usage)
    except FileNotFoundError, DamagedRecord:
        return None


def _text(said: LiveJob) -> bytes:
    return (json.dumps(public(asdict(said)), indent=1) + "\n").encode()


def _write_in_place(storage: Storage, text: bytes) -> None:
    """Onto the blocks that the file has already: a disk without room for another file takes that."""
    if storage.is_local:
        with suppress(OSError), open(storage.path(NAME), "r+b") as file:
            file.write(text)
            file.truncate()


@contextmanager
def waiting(progress: Progress, stage: str, show: Callable[[Progress], None]) -> Iterator[None]:
    """Show this stage while a block runs that reports no progress. After the first time, another thread shows it."""
    before, progress.stage = progress.stage, stage
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(EVERY_S):
            show(progress)

    show(progress)
    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        progress.stage = before


@contextmanager
def told(storage: Storage, describe_now: Callable[[str | None], LiveJob]) -> Iterator[None]:
    """Keep progress.json up to date while the block runs, from a thread of its own.

    `describe_now(ended)` says where the job is. A disk that takes no more is the job's to report, not this file's; but
    that the job has ended because of it, is said here, too.
    """
    done = threading.Event()

    def write(ended: str | None = None) -> None:
        said = describe_now(ended)
        try:
            storage.write(NAME, _text(said))
        except OSError as error:
            if ended is not None and not isinstance(error, Revoked):
                _write_in_place(storage, _text(replace(said, next=[], usage=None)))

    def repeat() -> None:
        write()
        began = time.monotonic()
        while not done.wait(storage.pause_s(EVERY_S, began)):
            write()

    storage.remove_leftovers("")
    thread = threading.Thread(target=with_claims(repeat), daemon=True)
    thread.start()
    ended: str | None = None
    try:
        yield
    except BaseException as error:
        told_to = isinstance(error, KeyboardInterrupt | SystemExit)  # Ctrl-C, or Ray's answer to a signal
        ended = "interrupted" if told_to else str(error) or type(error).__name__
        raise
    finally:
        done.set()
        thread.join()
        if ended is None:
            with suppress(OSError):
                storage.remove(NAME)
        else:
            write(ended)

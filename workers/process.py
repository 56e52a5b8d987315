"""All stages of a job in one process: what the local executor runs."""

import time
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Literal, NamedTuple

import pyarrow as pa

from curation import watchdog
from curation.storage import attempts
from workers.wire import Kind, _blocks, messages, size_of

_UPLOADS, _UPLOAD_BYTES = 4, 16 << 20  # under way at once: a tiny video takes less time than its requests


class Entered(NamedTuple):
    """The process begins to work in a stage.

    Attributes:
        stage: its place in the chain; None when the process becomes idle.
        at, cpu_s: the machine's monotonic clock, and the CPU time of the process.
        segments, clips: what the stage is given. Clips are counted only where batches are gathered.
        tokens: those that chat servers have written for the process so far.
    """

    stage: int | None
    at: float
    cpu_s: float
    segments: int
    clips: int
    tokens: float = 0.0


Answer = tuple[Kind, str, dict[str, Any]] | Entered | Literal["kept", "scoring", "scored"]
"""A message; or word that a segment waits for its batch or upload, that its turn has come, or that it is stored."""


class Gathering(NamedTuple):
    """A batch is scored once it has so many clips or bytes, or its first segment has waited so long."""

    clips: int
    bytes: int
    wait_s: float


class StageChain:
    """Takes a block through the stages, and yields the messages that come out of the last."""

    def __init__(
        self,
        stages: Sequence[tuple[Any, tuple[Any, ...]]],
        limits: watchdog.Limits | None = None,
        name: str = "",
        gathering: Gathering | None = None,
        is_metered: bool = False,
        attempt: attempts.Attempt | None = None,
        uploads: bool = False,
    ) -> None:
        """Create the stages.

        Args:
            limits, name: of a watchdog for this process.
            gathering: lets batches span blocks.
            is_metered: it also yields `Entered`.
            attempt: what this process writes counts only until that is revoked.
            uploads: the last stage waits for an object store. Without `gathering`, it runs beside the next segment.
        """
        if attempt is not None:
            attempts.begin(attempt)
        self._first, *self._others = [actor(*arguments) for actor, arguments in stages]
        self._gathering, self._is_metered = gathering, is_metered
        self._kept: list[pa.Table] = []
        self._clips, self._bytes, self._kept_since = 0, 0, 0.0
        self._uploader = ThreadPoolExecutor(_UPLOADS) if uploads and gathering is None else None
        self._uploads: dict[Future[pa.Table], int] = {}  # with their bytes
        if limits is not None:
            watchdog.start(limits, name)

    def __call__(self, block: pa.Table | tuple[pa.Table | None, bool]) -> Iterator[Answer]:
        """A pair is a block, if there is one, and whether its segments must be scored apart from all others."""
        block, alone = block if isinstance(block, tuple) else (block, False)
        if alone:
            yield from self._score_kept()
            yield from self._finish_uploads()
        if block is not None:
            yield from self._read(block, alone)
        yield from self._enter(None)

    def _read(self, block: pa.Table, alone: bool) -> Iterator[Answer]:
        yield from self._enter(0)
        with watchdog.step():
            parts = _blocks(self._first(block))
        for part in watchdog.steps(parts):
            has_clips = any(clips is not None for *_, clips in messages(part))
            if alone or not has_clips:
                yield from self._through_stages(part)
            elif self._gathering is not None:
                self._keep(part)
                yield "kept"
            elif self._uploader is not None:
                part = yield from self._scored(part)
                if self._are_uploads_due():
                    yield from self._finish_uploads()
                yield from self._enter(len(self._others), part)
                self._uploads[self._uploader.submit(self._stored, part)] = part.nbytes
                yield "kept"
            else:
                yield from self._through_stages(part)
            if all(map(Future.done, self._uploads)):
                yield from self._finish_uploads()
            if self._is_due():
                yield from self._score_kept()
            yield from self._enter(0)

    def _enter(self, stage: int | None, part: pa.Table | None = None) -> Iterator[Entered]:
        if self._is_metered:
            segments = [] if part is None else [clips for *_, clips in messages(part) if clips is not None]
            clips = sum(size_of(each).clips for each in segments) if self._gathering else 0
            tokens = sum(getattr(each, "tokens", 0.0) for each in self._others)
            yield Entered(stage, time.monotonic(), time.process_time(), len(segments), clips, tokens)

    def _keep(self, part: pa.Table) -> None:
        """Keep a segment for the next batch."""
        ((*_, clips),) = messages(part)
        assert clips is not None
        if not self._kept:
            self._clips, self._bytes, self._kept_since = 0, 0, time.monotonic()
        self._kept.append(part)
        size = size_of(clips)
        self._clips, self._bytes = self._clips + size.clips, self._bytes + size.bytes

    def _is_due(self) -> bool:
        if self._gathering is None or not self._kept:
            return False
        clips, size, wait_s = self._gathering
        return self._clips >= clips or self._bytes >= size or time.monotonic() - self._kept_since >= wait_s

    def _score_kept(self) -> Iterator[Answer]:
        if self._kept:
            batch, self._kept = pa.concat_tables(self._kept), []
            yield "scoring"
            yield from self._through_stages(batch)
            yield "scored"

    def _are_uploads_due(self) -> bool:
        is_full = len(self._uploads) >= _UPLOADS or sum(self._uploads.values()) >= _UPLOAD_BYTES
        return is_full or all(map(Future.done, self._uploads))

    def _finish_uploads(self) -> Iterator[Answer]:
        if self._uploads:
            uploads, self._uploads = self._uploads, {}
            yield "scoring"
            yield from self._enter(len(self._others))
            for upload in uploads:
                with watchdog.step():
                    receipts = upload.result()
                yield from _answers(receipts)
            yield "scored"

    def _through_stages(self, part: pa.Table) -> Iterator[Answer]:
        part = yield from self._scored(part)
        yield from self._enter(len(self._others), part)
        with watchdog.step():
            receipts = self._stored(part)
        yield from _answers(receipts)

    def _scored(self, part: pa.Table) -> Generator[Answer, None, pa.Table]:
        """Take messages through all stages before the last."""
        for place, stage in enumerate(self._others[:-1], start=1):
            yield from self._enter(place, part)
            with watchdog.step():
                part = pa.concat_tables(_blocks(stage(part)))
        return part

    def _stored(self, part: pa.Table) -> pa.Table:
        return pa.concat_tables(_blocks(self._others[-1](part)))


def _answers(receipts: pa.Table) -> Iterator[Answer]:
    for kind, uri, note, _ in messages(receipts):
        yield kind, uri, note

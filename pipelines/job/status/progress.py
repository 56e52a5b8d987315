"""What a person sees of a job: a live line while it runs, plain lines where nobody watches, a table at the end."""

import math
import os
import sys
import threading
import time
from itertools import chain
from types import TracebackType
from typing import Any, Self, TextIO

import pyarrow as pa
import pyarrow.compute as pc
from rich.console import Console
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table

from curation.dataset.schema import SOURCES
from curation.plural import plural
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.words.formatting import value
from pipelines.job.status.live import Progress
from pipelines.report.costs import CpuTime
from pipelines.store.commit import TIMINGS

_PLAIN_EVERY_S = 15.0
_LONGEST_SILENCE_S = 60.0  # in a log, while models load or one video takes long
_SHOWN_S = 0.05  # a smaller difference does not show in the summary


def duration(seconds: float) -> str:
    """`75.2` -> `1:15`."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02d}:{rest:02d}" if hours else f"{minutes}:{rest:02d}"


def line(progress: Progress) -> str:
    """Videos, clips, video-hours per hour, errors, time left."""
    parts = [progress.stage, f"{progress.sources_done}/{plural(progress.sources, progress.unit.removesuffix('s'))}"]
    if progress.unit == "videos":
        parts.append(plural(progress.clips, "clip"))
    if progress.video_s:
        parts.append(f"{value(progress.video_s / progress.elapsed_s)} video-hours per hour")
    if progress.failed:
        parts.append(f"{progress.failed} failed")
    parts.append(f"{duration(progress.elapsed_s)} so far")
    if progress.left_s is not None and progress.stage.startswith(("curating", "scoring", "embedding")):
        parts.append(f"about {duration(progress.left_s)} left")
    return ", ".join(parts)


def sentence(progress: dict[str, Any]) -> str:
    """The same of a job of the service (`pipelines.service.jobs.routes.ProgressOut`)."""
    videos = plural(progress["sources"], "video") if progress["sources"] else "- videos"
    parts = [progress["stage"] or "", f"{progress['sources_done']}/{videos}"]
    parts.append(plural(progress["clips"], "clip"))
    if progress["video_hours_per_hour"]:
        parts.append(f"{value(progress['video_hours_per_hour'])} video-hours per hour")
    if progress["failed"]:
        parts.append(f"{progress['failed']} failed")
    if progress["left_s"] is not None and progress["stage"] == "curating":
        parts.append(f"about {duration(progress['left_s'])} left")
    return ", ".join(part for part in parts if part)


class Display:
    """`with Display() as show: curate(spec, show=show)`."""

    def __init__(self, console: Console | None = None) -> None:
        self._console = console or Console(file=_stderr(), highlight=False, markup=False, emoji=False)
        self._live: Live | None = None
        self._printed_at = 0.0
        self._stage = ""
        self._said = 0
        self._last: Progress | None = None
        self._ended = threading.Event()

    def __enter__(self) -> Self:
        if self._console.is_terminal:
            self._live = Live(console=self._console, refresh_per_second=4, get_renderable=self._picture, transient=True)
        else:
            threading.Thread(target=self._break_silence, daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        if self._live is not None:
            self._live.stop()

    def __call__(self, progress: Progress) -> None:
        """Take note of where the job is."""
        self._last = progress
        for said in progress.warnings[self._said :]:
            self._console.print(f"warning: {without_secrets(said)}", soft_wrap=True)
        self._said = len(progress.warnings)
        if self._live is not None:
            if not self._live.is_started:  # only now, or it would overwrite the progress bars of downloads
                self._live.start()
                self._console.show_cursor()  # rich hides it, and a process that is killed could not give it back
            return
        now = time.monotonic()
        stage = progress.stage.partition(" (")[0]  # without its count, or each file of a large dataset gets a line
        if stage != self._stage or now - self._printed_at > _PLAIN_EVERY_S:
            self._console.print(line(progress), soft_wrap=True)
            self._printed_at, self._stage = now, stage

    def _break_silence(self) -> None:
        """A terminal has a running clock; a log gets the last line again, with the new time."""
        while not self._ended.wait(_LONGEST_SILENCE_S / 4):
            if self._last is not None and time.monotonic() - self._printed_at > _LONGEST_SILENCE_S:
                self._console.print(line(self._last), soft_wrap=True)
                self._printed_at = time.monotonic()

    def _picture(self) -> Table:
        grid = Table.grid(padding=(0, 1))
        if self._last is not None:
            total = self._last.bytes or 1
            bar = ProgressBar(total=total, completed=self._last.bytes_done, width=28)
            grid.add_row(bar, line(self._last))
        return grid


def _stderr() -> TextIO:
    """A standard error of our own: `curation.cluster.connection` turns the shared one off while Ray starts."""
    try:
        return os.fdopen(os.dup(sys.stderr.fileno()), "w", buffering=1)
    except OSError:  # not a file: a test's
        return sys.stderr


def source_totals(dataset: Dataset) -> pa.Table:
    """What the functions below need of a finished dataset's sources, as a few rows of sums that stand for `videos`."""
    summed = ["duration_s", "kept_s", "clips", *_LOSSES, *TIMINGS, "caption_tokens_in", "caption_tokens_out"]
    columns, sums = ["status", "reason", *summed], [*((name, "sum") for name in summed), ([], "count_all")]
    tables = chain([SOURCES.empty_table()], dataset.source_parts(columns))
    totals = pa.concat_tables(table.group_by(["status", "reason"]).aggregate(sums) for table in tables)
    return totals.rename_columns({f"{name}_sum": name for name in summed} | {"count_all": "videos"})


def total_failure(sources: pa.Table) -> str | None:
    """The reasons, with their numbers, where every source of a dataset failed."""
    outcomes = _outcomes(sources)
    if not outcomes or any(status != "failed" for status, *_ in outcomes):
        return None
    return ", ".join(f"{number} {reason}" for _, reason, number in sorted(outcomes, key=lambda row: -row[2]))


def retry_advice(sources: pa.Table) -> str | None:
    """How to try the videos again whose failure may not be their own fault."""
    failed = {reason: number for status, reason, number in _outcomes(sources) if status == "failed"}
    advice = []
    if number := failed.get("fetch_failed"):
        downloads = "1 download" if number == 1 else f"{number} downloads"
        advice.append(f"{downloads} failed; run the same command again to retry")
    if number := failed.get("crashed", 0) + failed.get("timeout", 0):
        advice.append(f"{plural(number, 'video')} crashed or timed out; --retry-failed tries them again")
    if number := failed.get("out_of_memory"):
        advice.append(f"{plural(number, 'video')} took too much memory; raise resources.memory and use --retry-failed")
    if number := failed.get("opted_out"):
        advice.append(
            f"left out {plural(number, 'video')} with an opt-out of AI training or indexing; if you may use "
            "them, add --set input.opt_out=record --retry-failed"
        )
    return "; ".join(advice) or None


_LOSSES = {
    "lost_transition_s": "inside transitions",
    "lost_short_s": "shots that are too short",
    "lost_keyframe_s": "between cut and keyframe",
    "lost_error_s": "errors",
}


def summary(
    sources: pa.Table,
    kept_by_decision: tuple[str, int, float] | None = None,
    candidates: tuple[int, float] | None = None,
    trimmed_s: float = 0.0,
    outside_stages: CpuTime | None = None,
) -> list[Table]:
    """The final tables: sources by status and reason, yield in seconds, processor time by stage.

    Args:
        sources: `Dataset.sources()` or `source_totals`.
        kept_by_decision: (name, clips, seconds) that the default decision keeps.
        candidates: the clips and seconds that it chose from, which are the stored ones with the manual corrections.
        trimmed_s: what `crop: auto` trims off the kept clips.
    """
    outcome = Table("sources", "number", "reason", title_justify="left", box=None)
    for status, reason, number in sorted(_outcomes(sources), key=lambda row: (row[0] != "ok", row)):
        outcome.add_row(status, str(number), reason)

    seconds_in = _sum(sources["duration_s"])
    footage = Table("footage", "seconds", "fraction", box=None)
    for numeric in footage.columns[1:]:
        numeric.justify = "right"

    def add(name: str, seconds: float) -> None:
        footage.add_row(name, f"{seconds:.1f}", f"{100 * seconds / seconds_in:.1f} %" if seconds_in else "")

    add("in", seconds_in)
    add(f"in {plural(_sum(sources['clips']), 'clip')}", _sum(sources["kept_s"]))
    for column, name in _LOSSES.items():
        if lost := _sum(sources[column]):
            add(f"lost: {name}", lost)
    if candidates is not None and not _are_stored(candidates, sources):
        add(f"after corrections: {plural(candidates[0], 'clip')}", candidates[1])
    if kept_by_decision is not None:
        name, number, seconds = kept_by_decision
        add(f"kept by the decision '{name}': {plural(number, 'clip')}", seconds)
        if trimmed_s:
            add("  delivered, without their flawed ends", seconds - trimmed_s)

    cost = Table("stage", "CPU s", "x real time", box=None)
    for numeric in cost.columns[1:]:
        numeric.justify = "right"
    measured = [name for name in TIMINGS if sources[name].null_count < sources.num_rows]
    steps = {name.removesuffix("_s"): _sum(sources[name]) for name in measured}
    if outside_stages and outside_stages.by_step():
        steps |= outside_stages.by_step()
        steps["in all"] = sum(steps.values())
    for name, spent in steps.items():
        cost.add_row(name, f"{spent:.1f}", value(seconds_in / spent) if spent else "")
    tables = [outcome, footage, cost]
    if sources["caption_tokens_in"].null_count < sources.num_rows:
        tokens = Table("captions", "tokens", box=None)
        tokens.columns[1].justify = "right"
        for name, column in (("read", "caption_tokens_in"), ("written", "caption_tokens_out")):
            tokens.add_row(name, f"{_sum(sources[column]):.0f}")
        tables.append(tokens)
    return tables


def _are_stored(candidates: tuple[int, float], sources: pa.Table) -> bool:
    clips, seconds = candidates
    return clips == _sum(sources["clips"]) and math.isclose(
        seconds, _sum(sources["kept_s"]), rel_tol=1e-6, abs_tol=_SHOWN_S
    )


def _sum(column: pa.ChunkedArray) -> float:
    return float(pc.sum(column).as_py() or 0)


def _outcomes(sources: pa.Table) -> list[tuple[str, str, int]]:
    """Every (status, reason) with the number of its sources."""
    if "videos" not in sources.column_names:
        sources = sources.append_column("videos", pa.repeat(1, len(sources)))
    counts = sources.group_by(["status", "reason"]).aggregate([("videos", "sum")]).to_pylist()
    return [(row["status"], row["reason"] or "", row["videos_sum"]) for row in counts]

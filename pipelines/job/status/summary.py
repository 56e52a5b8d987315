"""The lines of a job's summary about what it lost, and about flawed captions and failed scores."""

import shlex
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pyarrow.compute as pc
from rich.table import Table
from rich.text import Text

from curation.dataset.schema import CONTENT_ID, SOURCES
from curation.errors import NO_AUDIO
from curation.fetch.member import file_name
from curation.plural import plural
from curation.rules import presets
from curation.rules.sampling_rules import COPIES
from curation.scorers.captions.caption_flaws import BAD_ANSWERS
from curation.scoring.column import NON_FINITE
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import bounds_of, read_decision
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.preset_preview import commands_for_preset
from pipelines.catalog.scores.trims import recorded_yield_s
from pipelines.catalog.statistics.filters import drops
from pipelines.catalog.statistics.flawed_captions import COUNTED_COLUMNS, count_flaws, flaw_rows, without_answers
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.words.formatting import clip_count, clock, count
from pipelines.catalog.words.reasons import no_clip_words
from pipelines.spec import Spec
from pipelines.store.missing_scores import FAILURES

# ----------------------------------------------------------------------------------------------------------------------
# The lines of a job's summary that say what is not in its result: dropped clips, and lost videos or footage.

_NAMED_VIDEOS = 10
_MOSTLY = 2 / 3  # of the videos; the detector also finds a false cut in some single shots
_IS_TRUNCATED = pc.coalesce(pc.field("reason"), pc.scalar("")) == "truncated"
_HAS_CLIPS = pc.field("clips").is_valid() & (pc.field("clips") > 0)
_ON_ERRORS_PAGE = "the dashboard's Errors page lists them"


def dropped_lines(dataset: Dataset, decision: str) -> list[str]:
    """How many clips the decision drops for each reason; nothing if it drops none."""
    record = read_decision(dataset, decision)
    if not record["clips"]["dropped"]:
        return []
    scores = open_catalog(dataset).now()
    found = drops(judge(scores, bounds_of(scores, record)).outcome, scores.known)
    dropped = record["clips"]["dropped"]
    overlap = " (a clip can have several reasons)" if sum(each.clips for each in found) > dropped else ""
    return [
        f"Dropped {count(dropped)} of {clip_count(record['clips']['candidates'])}{overlap}:",
        *(f"  {count(each.clips):>6}  {each.words}" for each in found),
        f"See them, and keep or correct any: clipmill dashboard {shlex.quote(str(dataset))}",
    ]


class Stock(NamedTuple):
    """What a dataset has at one moment. `copies` are the clips that its job's decision drops as such."""

    videos: int
    repeated_videos: int
    clips: int
    copies: int
    usable: int
    usable_s: float


@as_listed()
def stock_of(dataset: Dataset, decision: str) -> Stock | None:
    """Return None if the dataset has no such decision yet."""
    try:
        record = read_decision(dataset, decision)
    except DatasetError:
        return None
    videos = repeated = 0
    for rows in dataset.source_parts(["duplicate_of"]):
        videos += len(rows)
        repeated += pc.count(rows["duplicate_of"]).as_py()
    copies = record["rules"][COPIES]["clips"]["dropped_alone"] if COPIES in record["rules"] else 0
    clips = record["clips"]
    return Stock(videos, repeated, clips["candidates"], copies, clips["kept"], recorded_yield_s(record))


def delivery_lines(before: Stock | None, after: Stock | None) -> list[str]:
    """What an addition has brought. A better copy that replaces an earlier clip counts as a copy."""
    if before is None or after is None:
        return []
    gain = Stock._make(now - then for then, now in zip(before, after, strict=True))
    if gain.videos <= 0:
        return ["This delivery has no new video."]
    repeated = f", of which {count(gain.repeated_videos)} repeat another file" if gain.repeated_videos else ""
    rows = {
        "new clips": gain.clips,
        "copies of other clips": gain.copies,
        "dropped by filters": gain.clips - gain.copies - gain.usable,
        f"usable ({clock(max(0.0, gain.usable_s))})": gain.usable,
    }
    lines = [f"  {count(clips):>6}  {words}" for words, clips in rows.items()]
    return [f"This delivery has {plural(gain.videos, 'video')}{repeated}:", *lines]


def nothing_kept_lines(dataset: Dataset, decision: str) -> list[str]:
    """The way out if the decision drops every clip."""
    clips = read_decision(dataset, decision)["clips"]
    if clips["kept"] or not clips["dropped"]:
        return []
    return [
        "No clip is kept, so there is nothing to train on.",
        f"To keep them all: {commands_for_preset(dataset, decision, presets.NONE)}",
    ]


def no_clip_lines(dataset: Dataset) -> list[str]:
    """The videos of a finished dataset that gave no clip, each with its reason; the first few where there are many."""
    number, named = _videos_where(dataset, ~_HAS_CLIPS)
    return _listed(number, "gave no clip", {row["source_uri"]: no_clip_words(row) for row in named}, _ON_ERRORS_PAGE)


def lost_footage_lines(dataset: Dataset) -> list[str]:
    """The same for the videos that gave clips, but lost others to an error."""
    has_loss = (pc.field("lost_error_s") > 0) & ~_IS_TRUNCATED
    number, named = _videos_where(dataset, _HAS_CLIPS & has_loss)
    said = {row["source_uri"]: f"{clock(row['lost_error_s'])} ({row['reason']})" for row in named}
    return _listed(number, "lost footage to an error", said, "see `lost_error_s` in sources/") + truncated_lines(
        dataset
    )


def truncated_lines(dataset: Dataset) -> list[str]:
    """The same for the videos that gave clips, but whose files end early."""
    number, named = _videos_where(dataset, _HAS_CLIPS & _IS_TRUNCATED)
    said = {row["source_uri"]: no_clip_words(row) for row in named}
    lines = _listed(number, "ended early, as after an interrupted copy", said, _ON_ERRORS_PAGE)
    return [*lines, "Copy the whole files, and run the job again."] if lines else []


def already_cut_lines(dataset: Dataset, spec: Spec) -> list[str]:
    """Suggest `cuts.detector=off` if most videos are single shots of a clip's length, and some did not stay whole."""
    if spec.cuts.detector != "cascade":  # only it splits at rejected candidates
        return []
    length_s, has_no_cut = pc.field("duration_s"), pc.field("hard_cuts") + pc.field("gradual_cuts") == 0
    has_no_spans = pc.coalesce(pc.field(CONTENT_ID), pc.field("source_id")) == pc.field("source_id")
    is_single = has_no_cut & has_no_spans & (length_s >= spec.clips.min) & (length_s <= spec.clips.max)
    is_divided = (pc.field("lost_transition_s") > 0) | (pc.field("lost_short_s") > 0) | (pc.field("clips") > 1)
    columns = ["status", "duration_s", "hard_cuts", "gradual_cuts", "lost_transition_s", "lost_short_s", "clips"]
    columns += ["source_id", CONTENT_ID, "lost_error_s"]
    videos = single = divided = 0
    for name in dataset.source_files():
        rows = dataset.source_part(name, columns).filter((pc.field("status") == "ok") & (pc.field("lost_error_s") == 0))
        videos += len(rows)
        single += len(rows.filter(is_single))
        divided += len(rows.filter(is_single & is_divided))
    if not divided or single < _MOSTLY * videos:
        return []
    return [
        f"The videos seem to be cut already, but {count(divided)} of {count(videos)} "
        f"{'was' if divided == 1 else 'were'} trimmed or split at a possible cut.",
        "To keep them whole, curate them into a new dataset with: --set cuts.detector=off",
        "The preset clean still drops a clip that seems to hold a cut, unless: --set decision.rules.continuity.min=0",
    ]


def _videos_where(dataset: Dataset, condition: pc.Expression) -> tuple[int, list[dict[str, Any]]]:
    """Return their number, and the rows of the first few."""
    number, named = 0, list[dict[str, Any]]()
    for name in dataset.source_files():
        more = len(dataset.source_part(name, ["clips", "lost_error_s", "reason"]).filter(condition))
        number += more
        if more and len(named) < _NAMED_VIDEOS:
            rows = dataset.source_part(name, SOURCES.names).filter(condition)
            named += rows[: _NAMED_VIDEOS - len(named)].to_pylist()
    return number, named


def _listed(number: int, fate: str, said: dict[str, str], where: str) -> list[str]:
    if not number:
        return []
    lines = [f"{count(number)} {'video' if number == 1 else 'videos'} {fate}:"]
    lines += [f"  {file_name(uri)}: {words}" for uri, words in said.items()]
    if number > _NAMED_VIDEOS:
        lines.append(f"  and {count(number - _NAMED_VIDEOS)} more; {where}")
    return lines


# ----------------------------------------------------------------------------------------------------------------------
# The flawed captions of a dataset, for the summary at the end of a job.


def flawed_caption_lines(dataset: Dataset) -> list[str]:
    """Return a line for each kind of flaw with the command that lists its clips, and what to do about them."""
    schema = dataset.clip_schema()
    parts = (dataset.clip_part(name, COUNTED_COLUMNS, schema) for name in dataset.part_files("clips"))
    rows = flaw_rows(map(count_flaws, parts))
    if not rows:
        return []
    path = str(dataset)
    lines = ["flawed captions"]
    for row in rows:
        lines.append(f"  {row['clips']:>7} {row['outcome']:<10} {row['flaw']:<9}  --where {row['where']}")
    lines.append(f"  list the clips: clipmill browse {shlex.quote(path)} --where {rows[0]['where']}")
    outcomes = {row["outcome"] for row in rows}
    if "withheld" in outcomes:
        lines.append(f"  ask again for the withheld ones: clipmill score {shlex.quote(path)}")
    if "unrepaired" in outcomes:
        lines.append(f"  ask again for the unrepaired ones: clipmill score {shlex.quote(path)} --only flawed-captions")
    return lines


# ----------------------------------------------------------------------------------------------------------------------
# Which scores could not be computed, for the table at the end of a job.


@dataclass
class Failed:
    """Of one column: the clips that its scorer was given, and those without a value by their reason."""

    clips: int = 0
    reasons: Counter[str] = field(default_factory=Counter)

    @property
    def failures(self) -> list[str]:
        """The reasons that are the scorer's fault and not the clip's, the most frequent first."""
        return [
            reason
            for reason, _ in self.reasons.most_common()
            if reason.startswith((*FAILURES, *BAD_ANSWERS, NON_FINITE))
        ]


def failed_scores(dataset: Dataset) -> dict[str, Failed]:
    """The columns that have errors."""
    schema, found = dataset.clip_schema(), defaultdict[str, Failed](Failed)
    columns = [name for name in schema.names if {f"{name}_error", f"{name}_model"} <= set(schema.names)]
    errors, models = [f"{name}_error" for name in columns], [f"{name}_model" for name in columns]
    for part in dataset.part_files("clips"):
        clips = dataset.clip_part(part, errors + models, schema, encoded=models)
        for name in columns:
            found[name].clips += clips.num_rows - clips[f"{name}_model"].null_count
            for each in pc.value_counts(without_answers(clips[f"{name}_error"].drop_null())).to_pylist():
                if each["values"] != NO_AUDIO:
                    found[name].reasons[each["values"]] += each["counts"]
    return {name: failed for name, failed in found.items() if failed.reasons}


def failed_table(failed: dict[str, Failed]) -> Table:
    """A row for each."""
    table = Table("not scored", "clips", "most frequent reason", box=None)
    for name, each in failed.items():
        table.add_row(name, f"{each.reasons.total()} of {each.clips}", Text(each.reasons.most_common(1)[0][0]))
    return table


def failed_everywhere(failed: dict[str, Failed]) -> str | None:
    """The first score that no clip has because its scorer failed, or that most lack because their server did.

    Clips that are all too small are no failure.
    """
    for name, each in failed.items():
        if each.failures and each.reasons.total() == each.clips:
            return f"{name} failed on every clip ({each.failures[0]})"
        unserved = [reason for reason in each.failures if reason.startswith("server_")]
        clips = sum(each.reasons[reason] for reason in unserved)
        if 2 * clips > each.clips:
            return f"{name} failed on {clips} of {plural(each.clips, 'clip')} ({unserved[0]})"
    return None

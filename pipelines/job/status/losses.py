"""The lines of a job's summary that say what is not in its result: dropped clips, and lost videos or footage."""

import shlex
from typing import Any

import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID, SOURCES
from curation.decisions.decide import judge
from curation.fetch.member import file_name
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import bounds_of, read_decision
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.parted_scores import whole_scores
from pipelines.catalog.words.filters import drops
from pipelines.catalog.words.formatting import clip_count, clock, count
from pipelines.catalog.words.reasons import no_clip_words
from pipelines.spec import Spec

_NAMED_VIDEOS = 10
_MOSTLY = 2 / 3  # of the videos; the detector also finds a false cut in some single shots
_HAS_CLIPS = pc.field("clips").is_valid() & (pc.field("clips") > 0)
_ON_ERRORS_PAGE = "the dashboard's Errors page lists them"


def dropped_lines(dataset: Dataset, decision: str) -> list[str]:
    """How many clips the decision drops for each reason; nothing if it drops none."""
    record = read_decision(dataset, decision)
    if not record["clips"]["dropped"]:
        return []
    scores = whole_scores(open_catalog(dataset))
    found = drops(judge(scores, bounds_of(scores, record)).outcome, scores.known)
    dropped = record["clips"]["dropped"]
    overlap = " (a clip can have several reasons)" if sum(each.clips for each in found) > dropped else ""
    return [
        f"Dropped {count(dropped)} of {clip_count(record['clips']['candidates'])}{overlap}:",
        *(f"  {count(each.clips):>6}  {each.words}" for each in found),
        f"See them, and keep or correct any: clipmill dashboard {shlex.quote(str(dataset))}",
    ]


def no_clip_lines(dataset: Dataset) -> list[str]:
    """The videos of a finished dataset that gave no clip, each with its reason; the first few where there are many."""
    number, named = _videos_where(dataset, ~_HAS_CLIPS)
    return _listed(number, "gave no clip", {row["source_uri"]: no_clip_words(row) for row in named}, _ON_ERRORS_PAGE)


def lost_footage_lines(dataset: Dataset) -> list[str]:
    """The same for the videos that gave clips, but lost others to an error."""
    number, named = _videos_where(dataset, _HAS_CLIPS & (pc.field("lost_error_s") > 0))
    said = {row["source_uri"]: f"{clock(row['lost_error_s'])} ({row['reason']})" for row in named}
    return _listed(number, "lost footage to an error", said, "see `lost_error_s` in sources/")


def already_cut_lines(dataset: Dataset, spec: Spec) -> list[str]:
    """Suggest `cuts.detector=off` if most videos are single shots of a clip's length, and some did not stay whole."""
    if spec.cuts.detector != "cascade":  # only it splits at rejected candidates
        return []
    length_s, has_no_cut = pc.field("duration_s"), pc.field("hard_cuts") + pc.field("gradual_cuts") == 0
    has_no_spans = pc.coalesce(pc.field(CONTENT_ID), pc.field("source_id")) == pc.field("source_id")
    is_single = has_no_cut & has_no_spans & (length_s >= spec.clips.min) & (length_s <= spec.clips.max)
    is_divided = (pc.field("lost_transition_s") > 0) | (pc.field("lost_short_s") > 0) | (pc.field("clips") > 1)
    columns = ["status", "duration_s", "hard_cuts", "gradual_cuts", "lost_transition_s", "lost_short_s", "clips"]
    columns += ["source_id", CONTENT_ID]
    videos = single = divided = 0
    for name in dataset.source_files():
        rows = dataset.source_part(name, columns).filter(pc.field("status") == "ok")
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
        more = len(dataset.source_part(name, ["clips", "lost_error_s"]).filter(condition))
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

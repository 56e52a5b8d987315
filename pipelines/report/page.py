"""report.html: one self-contained page of a decision, to be opened anywhere, and the numbers behind it.

    statistics/NAME.json              every statistic of `pipelines.catalog.statistics.funnel`
    statistics/NAME.sources.parquet   the funnel of each source

Nothing is loaded from elsewhere: figures are inline SVG, thumbnails are embedded. File names, messages and captions
are escaped by the template. Paths are relative to their input, because the page is passed on.
"""

import base64
import json
import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from curation.clips.delivery import plan_delivery
from curation.dataset.job_inputs import public_rows
from curation.dataset.made_from import MadeFrom, made_from
from curation.dataset.parts import partial_notice
from curation.errors import NOT_APPLICABLE, CannotDecode
from curation.storage.store_cache import as_listed
from curation.url_secrets import public
from curation.version import __version__
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.audit import Audit, audit_lines
from pipelines.catalog.decisions.files import bounds_of, outdated, read_decision, write_parquet
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.outputs import as_owner_of_report
from pipelines.catalog.queries.cache import Catalog, open_catalog
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.videos import counted_runs, videos_without_clips
from pipelines.catalog.statistics.distributions import slider_summaries
from pipelines.catalog.statistics.filters import Filter, dropping_filters, filters_of, overlaps
from pipelines.catalog.statistics.funnel import PER_SOURCE, per_source, statistics
from pipelines.catalog.tables.media import clip_thumbnail
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.bounds import Bound, crop_limit, has_masks, judged_score
from pipelines.catalog.verdicts.decide import can_mask
from pipelines.catalog.verdicts.estimates import sample_of
from pipelines.catalog.verdicts.examples import some_of, with_reasons
from pipelines.catalog.verdicts.outcome import Judged, judge
from pipelines.catalog.verdicts.records import repaired
from pipelines.catalog.words import display
from pipelines.report import figures
from pipelines.report.cards import EXAMPLES, at_edges, cards_of, compared_column
from pipelines.report.costs import with_all_cpu_time
from pipelines.report.usage import read_usage

# A list of numbers and nulls over several lines. JSON text holds no line break, so no string can match.
_NUMBERS = re.compile(r"\[(\n(?:\s*(?:-?[\d.eE+-]+|null),?\s*)+\n\s*)\]")
_SHOWN = 12  # of the kept clips, and of each kind of repair
_SHOWN_DROPPED = 16  # over all reasons: what fits beside them on a laptop
_FEWEST_PER_REASON = 2
SHOWN_SOURCES = 200


@as_listed()
def write_report(dataset: str | Dataset, name: str) -> str:
    """Write statistics/NAME.json and report.html for a decision. Returns where the report is.

    Raises:
        DatasetError: there is no such dataset or decision.
        SchemaError: the dataset is of another schema version.
    """
    catalog = open_catalog(dataset)
    where = catalog.dataset
    read_decision(where, name)  # a mistyped name gets no claim
    as_owner_of_report(where.storage, name, lambda: _write(catalog, name))
    return where.storage.url("report.html")


def _write(catalog: Catalog, name: str) -> None:
    where = catalog.dataset
    open_for_reading(where, settled=where.storage.exists(REMOVAL))  # it must not show a video that is being removed
    state = made_from(where.storage, name)
    decision = read_decision(where, name)
    with catalog.lock:
        scores = catalog.now().with_all_scores()
        bounds = bounds_of(scores, decision)
        found = {"decision": name} | statistics(scores, bounds)
        if audit := Audit(catalog.edits, name).result():
            found["audit"] = audit
        where.storage.write(f"statistics/{name}.json", as_json(public(found)).encode())
        rows = map(public_rows, per_source(scores, bounds))
        write_parquet(where, f"statistics/{name}.sources.parquet", PER_SOURCE, rows, repetitive=["status", "reason"])
        page = render(catalog, with_all_cpu_time(found, where.storage), scores, bounds, decision, state)
        if sample_of(scores):  # with so many clips, the dashboard's first screen needs these from the cache
            slider_summaries(scores, bounds)
            can_mask(scores)
    where.storage.write("report.html", read_job_inputs(where.storage).without_folders(page).encode())


def as_json(data: dict[str, Any]) -> str:
    """Indented JSON with each list of numbers on one line, so that a file of histograms can still be read."""
    text = json.dumps(data, indent=1, ensure_ascii=False, allow_nan=False)
    return _NUMBERS.sub(lambda found: "[" + " ".join(found[1].split()) + "]", text) + "\n"


def render(
    catalog: Catalog,
    found: dict[str, Any],
    scores: Snapshot,
    bounds: Sequence[Bound],
    decision: dict[str, Any],
    state: MadeFrom,
) -> str:
    """The page's HTML."""
    dataset = catalog.dataset
    judged = judge(scores, bounds)
    dropping = dropping_filters(judged.outcome, scores.known)
    rows = figures.funnel(found["funnel"]["steps"], scores.known, dropping)
    filters, both = filters_of(judged.outcome, scores.known), overlaps(judged.outcome, dropping)
    front, others = cards_of(scores, bounds, found, filters, both)
    cards = []
    for score, summary in found["scores"].items():
        if summary["scored"] or summary["failed"]:
            card = {"name": score, **summary, "has_rule": score in decision["rules"]}
            card["column"] = summary.get("shown", score).partition("|")[0].replace(".", "_")
            card["errors"] = [each for each in summary["errors"] if each["reason"] not in NOT_APPLICABLE]
            cards.append(card)
    edges = _edges(scores, [card.bound for card in front if card.bound and card.has_threshold])
    limit, is_masked = crop_limit(bounds), has_masks(bounds)
    all_kept: dict[str, Any] = {"shown": some_of(scores, judged.kept, _SHOWN)}
    dropped = _dropped(scores, judged, dropping)
    for each, group in zip(front, dropped, strict=True):
        examples = group["shown"][:EXAMPLES]
        edges.setdefault(each.score.name, {"shown": examples, "looks": ["dropped"] * len(examples), "column": ""})
    repairs = [] if limit is None else _repaired(scores, judged.kept, bounds)
    _read_shown(catalog, scores, [all_kept, *dropped, *repairs, *edges.values()])
    kept = all_kept["shown"]
    for row in kept:
        row |= display.shown_as_delivered(row, limit, is_masked) | {"thumbnail": _thumbnail(row, limit)}
    for row in (row for group in repairs for row in group["shown"]):
        row |= display.shown_with_outline(row, limit, masks=is_masked)
    for row in (row for group in dropped if group["filter"].score == "crop_loss" for row in group["shown"]):
        row["_box"] = display.shown_with_outline(row, limit, exported=False)["_box"]
    return (
        figures.environment()
        .get_template("report/report.html.j2")
        .render(
            title=str(dataset).rstrip("/").rpartition("/")[2],
            name=decision["name"],
            made_from=json.dumps(state),
            version=__version__,
            found=found,
            audit=audit_lines(found.get("audit")),
            filters=dropping,
            all_filters=filters,
            rules={score: entry["rule"] for score, entry in decision["rules"].items()},
            overlaps=both,
            funnel=rows,
            parts=figures.steps_of_share(rows),
            cards=cards,
            front=front,
            others=others,
            edges=edges,
            usage=read_usage(dataset.storage),
            partial=partial_notice(dataset.storage),
            stale=outdated(scores, bounds, decision),
            then=decision["clips"]["candidates"],
            now=scores.clips,
            kept=kept,
            repaired=repairs,
            dropped=dropped,
            sources=sources_of(scores, bounds, SHOWN_SOURCES),
            without_clips=videos_without_clips(scores),
            sources_left_out=max(0, found["sources"]["total"] - SHOWN_SOURCES),
        )
    )


def _edges(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, dict[str, Any]]:
    """By score, the places of the clips next to its thresholds, their sides, and the column of their values."""
    beside, found = at_edges(scores, bounds), {}
    for bound in bounds:
        edge, column = beside[bound.rule.score], judged_score(scores, bound.rule.score, bound.crop).column
        places, looks = [place for place, _ in edge], [look for _, look in edge]
        found[bound.rule.score] = {"shown": places, "looks": looks, "column": column}
        found[bound.rule.score]["compared"] = compared_column(scores, bound)
    return found


def _repaired(scores: Snapshot, kept: ClipSet, bounds: Sequence[Bound]) -> list[dict[str, Any]]:
    """Per kind of repair, how many of the kept clips get it, and the places of some."""
    return [
        {"kind": kind, "clips": len(clips), "shown": some_of(scores, clips, _SHOWN)}
        for kind, clips in repaired(scores, kept, bounds).items()
        if clips
    ]


def _dropped(scores: Snapshot, judged: Judged, found: Sequence[Filter]) -> list[dict[str, Any]]:
    """Each of these filters with the places of some clips that it drops."""
    if not found:
        return []
    most = max(_FEWEST_PER_REASON, _SHOWN_DROPPED // len(found))
    shown = with_reasons(scores, judged.outcome, [drop.reasons for drop in found], most)
    return [{"filter": drop, "shown": places} for drop, places in zip(found, shown, strict=True)]


def _read_shown(catalog: Catalog, scores: Snapshot, groups: Sequence[dict[str, Any]]) -> None:
    """Replace the places in each group's `shown` by rows with thumbnails, which are read together."""
    rows = scores.rows(sorted({place for group in groups for place in group["shown"]}), embeddings=False)
    dataset, rows = catalog.dataset, catalog.edits.refresh().overlay(rows)
    jpegs = dataset.storage.each(partial(_stored_thumbnail, dataset), rows)
    inputs = read_job_inputs(dataset.storage)
    by_place = {row["place"]: row | {"_jpeg": jpeg} for row, jpeg in zip(rows, jpegs, strict=True)}
    for row in by_place.values():
        # The template shortens texts, and a path that is cut off ends in the name of a folder.
        row |= {name: inputs.without_folders(text) for name, text in row.items() if isinstance(text, str)}
        row["thumbnail"] = _thumbnail(row)
    for group in groups:
        group["shown"] = [dict(by_place[place]) for place in group["shown"]]


def _stored_thumbnail(dataset: Dataset, row: dict[str, Any]) -> bytes:
    try:
        return clip_thumbnail(dataset, row)
    except CannotDecode:
        return b""


def _thumbnail(row: dict[str, Any], limit: float | None = None) -> str | None:
    """The clip's JPEG, cropped under that crop limit, as a data URI; None when there is none or it cannot be read."""
    if not row["_jpeg"].startswith(b"\xff\xd8"):
        return None
    data = display.delivered_thumbnail(row["_jpeg"], plan_delivery(row, limit))
    return "data:image/jpeg;base64," + base64.b64encode(data).decode()


def sources_of(scores: Snapshot, bounds: Sequence[Bound], most: int) -> list[dict[str, Any]]:
    """The first sources by name, those without a clip first, with what the decision keeps of each."""
    result = scores.con.execute(
        "SELECT source_id, source_uri, status, reason, message, duplicate_of, duration_s, clips, "
        "hash(source_id) AS source FROM sources "
        f"ORDER BY status = 'ok', clips > 0, source_uri LIMIT {int(most)}"
    )
    names = [column[0] for column in result.description or []]
    rows = [dict(zip(names, row, strict=True)) for row in result.fetchall()]
    listed = ", ".join(str(row["source"]) for row in rows if row["status"] == "ok") or "NULL"
    with counted_runs(scores, judge(scores, bounds).kept, is_trimmed=crop_limit(bounds) is not None):
        kept = scores.con.execute(
            "SELECT hash(source_id) AS source, sum(chosen), sum(chosen_us) FROM runs "
            f"WHERE source IN ({listed}) GROUP BY 1"
        ).fetchall()
    by_source = {source: (clips, us / 1e6) for source, clips, us in kept}
    for row in rows:
        row["kept_clips"], row["kept_s"] = by_source.get(row["source"], (0, 0.0))
    return rows

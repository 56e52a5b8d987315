"""Statistics of a decision: what came in, what each stage and each filter took, and what every score looks like.

Everything comes from the Parquet rows, clips part by part (`pipelines.catalog.scores.by_part`) and sources
through DuckDB, and is plain data (JSON). Two rules hold throughout: seconds in equal seconds lost plus seconds kept
(`funnel.unaccounted_s` says what is left of that sum), and clips that could not be scored are a line of their own,
never part of a filter's drops.

A filter's drops are counted three ways: `alone`, as if it were the only one; `first`, what is left for it after the
filters before it; `only`, the clips that nothing else would have dropped.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset import schema
from curation.fetch.content_credentials import NO_MANIFEST, SOURCE_TYPE
from pipelines.catalog.scores.by_part import clips_where, tallies
from pipelines.catalog.scores.clip_set import ClipSet, Spaced
from pipelines.catalog.scores.part_scores import PartScores, reusable
from pipelines.catalog.scores.score_columns import most_first
from pipelines.catalog.scores.snapshot import Snapshot, stored_rows
from pipelines.catalog.scores.videos import PER_VIDEO, clips_of_sources, counted_runs
from pipelines.catalog.statistics.caption_words import caption_flaws, caption_origins, caption_statistics
from pipelines.catalog.statistics.distributions import correlations, described_scores, score_summaries
from pipelines.catalog.tables.sql import COSTS, LOSSES, fetch
from pipelines.catalog.verdicts.bounds import Bound, crop_limit
from pipelines.catalog.verdicts.outcome import Outcome, judge, trims_of
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND

FORMATS = {"duration_s": "duration", "short_side": "resolution", "rate_fps": "frame rate"}
"""The plain columns that always get a histogram, with their titles."""


def statistics(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, Any]:
    """Every statistic of one decision. `open_sources` must have been called on the table's connection."""
    judged = judge(scores, bounds)
    result = judged.outcome
    funnel_ = funnel(intake_of(scores), result, trims_of(scores, bounds))
    summaries = score_summaries(scores, described_scores(scores, bounds, list(FORMATS)), bounds, judged.kept)
    return {
        "schema": schema.VERSION,
        "sources": scores.lasting("sources", lambda: sources_summary(scores.con)),
        "funnel": funnel_,
        "yield": yields(funnel_),
        "filters": filters(result, bounds),
        "joint": joint(result),
        "scores": {each.name: summaries[each.name] for each in described_scores(scores, bounds)},
        "formats": {name: summaries[name] for name in FORMATS},
        "correlations": correlations(scores, bounds),
        "clips_per_source": _clips_per_source(scores, judged.kept),
        "cuts": scores.lasting("cuts", lambda: _cuts(scores.con)),
        "cost": scores.lasting("cost", lambda: cost(scores.con)),
        "tokens": scores.lasting("tokens", lambda: tokens(scores.con)),
        "captions": scores.lasting("captions", lambda: caption_statistics(scores)),
        "caption_origins": scores.lasting("caption_origins", lambda: caption_origins(scores)),
        "caption_flaws": scores.lasting("caption_flaws", lambda: caption_flaws(scores)),
        "source_types": scores.lasting("source_types", lambda: _source_types(scores)),
        "other": scores.lasting("other", lambda: other_columns(scores)),
    }


def _source_types(scores: Snapshot) -> dict[str, int]:
    """Count the clips, kept or not, by what their video's C2PA manifest declares."""
    (counts,) = tallies(scores, [SOURCE_TYPE]).values()
    del counts[NO_MANIFEST]
    return most_first(counts)


def sources_summary(con: duckdb.DuckDBPyConnection) -> dict[str, Any]:
    """Sources by status, and the failed and truncated ones by reason with up to three examples each."""
    status = dict(fetch(con, "SELECT coalesce(status, 'unknown'), count(*) FROM sources GROUP BY 1 ORDER BY 1"))
    errors = [
        {"reason": reason, "sources": count, "examples": [{"uri": uri, "message": message} for uri, message in some]}
        for reason, count, some in (
            (reason, count, [(example["uri"], example["message"]) for example in examples])
            for reason, count, examples in fetch(
                con,
                "SELECT coalesce(reason, 'unknown'), count(*), "
                "min_by({'uri': source_uri, 'message': message}, source_uri, 3) "
                "FROM sources WHERE status = 'failed' OR reason = 'truncated' GROUP BY 1 ORDER BY 2 DESC, 1",
            )
        )
    ]
    return {"total": sum(status.values()), "status": status, "errors": errors}


def intake_of(scores: Snapshot) -> list[dict[str, Any]]:
    """Return the funnel's steps before any score: the seconds that came in, and what cutting lost of them.

    Of a video that failed after its length was known, all seconds came in and were lost.
    """
    found: list[dict[str, Any]] = scores.lasting("intake", lambda: _intake(scores.con, _trimmed_in_parts(scores)))
    return found


def _intake(con: duckdb.DuckDBPyConnection, trimmed_s: float) -> list[dict[str, Any]]:
    sums = ", ".join(f"coalesce(sum({name}), 0)" for name in ("duration_s", *LOSSES))
    with_video = "count(*) FILTER (WHERE status = 'ok' OR duration_s > 0)"
    count, seconds_in, *lost = fetch(con, f"SELECT {with_video}, {sums} FROM sources")[0]
    steps: list[dict[str, Any]] = [
        {"step": "sources", "kind": "level", "sources": count, "clips": None, "seconds": round(seconds_in, 6)}
    ]
    for name, took in zip(LOSSES, lost, strict=True):
        steps.append(
            {"step": name.removesuffix("_s"), "kind": "loss", "clips": None, "seconds": round(took, 6)}
            | {"doc": LOSSES[name]}
        )
    if trimmed_s:
        steps.append({"step": "trimmed", "kind": "loss", "clips": None, "seconds": trimmed_s, "doc": "trimmed away"})
    return steps


def _trimmed_s(con: duckdb.DuckDBPyConnection, clips: str) -> float:
    """Seconds of the stored clips that corrections leave out."""
    corrected = f"source_id IN (SELECT source_id FROM {clips} WHERE correction IS NOT NULL)"
    stored = f"SELECT sum(kept_s) FROM sources WHERE status = 'ok' AND {corrected}"
    ((seconds,),) = fetch(con, f"SELECT ({stored}) - (SELECT sum(duration_s) FROM {clips} WHERE {corrected})")
    return round(float(seconds or 0), 6)


def _trimmed_in_parts(scores: Snapshot) -> float:
    if not (corrected := corrected_clips(scores)):
        return 0.0
    ids = scores.take_rows(corrected.places(), ["source_id"])["source_id"].unique().to_pylist()
    theirs = clips_of_sources(scores, ids)
    rows = pa.concat_tables(stored_rows(scores, theirs, ["source_id", "duration_s", "correction"]))
    scores.con.register("of_corrected_videos", rows)
    return _trimmed_s(scores.con, "of_corrected_videos")


def corrected_clips(scores: Snapshot) -> ClipSet:
    """Return the clips that a person has corrected."""
    found: ClipSet = scores.once(
        "corrected", lambda: clips_where(scores, _is_corrected, step="finding corrected clips")
    )
    return found


def _is_corrected(part: PartScores) -> np.ndarray:
    return np.asarray(part.stored(["correction"])["correction"].is_valid(), bool)


def funnel(taken_in: Sequence[dict[str, Any]], result: Outcome, trims: Outcome | None = None) -> dict[str, Any]:
    """Seconds in, then each loss in order, down to what is kept.

    `steps` are levels (`sources`, `candidates`, `kept`) with what is left, and losses between them with what they took.
    Where a person has chosen clips to keep, the level `kept_by_hand` says how much of `kept` they are.
    With the `trims` of `trims_of`, the loss `auto_trimmed` comes last, and `kept` is the delivered time.
    """
    steps = list(taken_in)
    seconds_in = steps[0]["seconds"]
    clips, seconds = result.all
    steps.append({"step": "candidates", "kind": "level", "clips": clips, "seconds": seconds})
    left = np.ones(len(result.masks), bool)
    for step in result.steps:
        hit = result.has(result.of(step)) & left
        took_clips, took_s = result.total(hit)
        left &= ~hit
        kind = "gate" if step[0].startswith("gate:") else "unscored" if step[1] else "filter"
        kind = "by_hand" if step[0] == schema.BY_HAND.name else kind
        steps.append({"step": step[0], "kind": kind, "clips": took_clips, "seconds": took_s})
    trimmed_s = trims.kept[1] if trims else 0.0
    if trimmed_s:
        doc = "flawed starts and ends that `crop: auto` trims off the kept clips"
        steps.append({"step": "auto_trimmed", "kind": "loss", "clips": None, "seconds": trimmed_s, "doc": doc})
    for reason in result.reasons:
        if reason.text == KEPT_BY_HAND:
            clips, seconds = result.total(result.has([reason]))
            seconds -= trims.total(trims.has([reason]))[1] if trims else 0.0
            steps.append({"step": "kept_by_hand", "kind": "level", "clips": clips, "seconds": seconds})
    kept_clips, kept_s = result.kept
    kept_s -= trimmed_s
    steps.append({"step": "kept", "kind": "level", "clips": kept_clips, "seconds": kept_s})
    taken = sum(step["seconds"] for step in steps if step["kind"] != "level")
    return {"steps": steps, "unaccounted_s": round(seconds_in - taken - kept_s, 6)}


def yields(funnel_: dict[str, Any]) -> dict[str, Any]:
    """Shares of the seconds that came in; null when nothing came in."""
    seconds = {step["step"]: step["seconds"] for step in funnel_["steps"] if step["kind"] == "level"}
    given = seconds["sources"]
    return {
        "in_s": given,
        "candidate_s": seconds["candidates"],
        "kept_s": seconds["kept"],
        "candidate_share": seconds["candidates"] / given if given else None,
        "kept_share": seconds["kept"] / given if given else None,
    }


def filters(result: Outcome, bounds: Sequence[Bound]) -> list[dict[str, Any]]:
    """Per step of the funnel: what it drops alone, first and only; and the rule behind it."""
    rules = {bound.rule.score: bound for bound in bounds}
    left = np.ones(len(result.masks), bool)
    rows = []
    for step in result.steps:
        hit = result.has(result.of(step))
        others = result.has([reason for other in result.steps if other != step for reason in result.of(other)])
        row: dict[str, Any] = {"filter": step[0], "unscored": step[1]}
        for name, where in (("alone", hit), ("first", hit & left), ("only", hit & ~others)):
            clips, seconds = result.total(where)
            row[name] = {"clips": clips, "seconds": seconds}
        left &= ~hit
        if step[0] in rules and not step[1]:
            row |= {"rule": rules[step[0]].rule.as_data(), "resolved": rules[step[0]].resolved()}
        rows.append(row)
    return rows


def joint(result: Outcome) -> dict[str, Any]:
    """Clips and seconds that two steps both drop; the diagonal is what each drops alone."""
    hits = np.array([result.has(result.of(step)) for step in result.steps], np.float64)
    hits = hits.reshape(len(result.steps), len(result.masks))
    clips = (hits * result.clips) @ hits.T  # whole numbers below 2**53: exact
    us = (hits * result.us) @ hits.T
    return {
        "filters": [f"{name} unscored" if unscored else name for name, unscored in result.steps],
        "clips": clips.astype(np.int64).tolist(),
        "seconds": (us / 1e6).tolist(),
    }


def _clips_per_source(scores: Snapshot, kept: ClipSet) -> dict[str, Any]:
    with counted_runs(scores, kept):
        rows = fetch(scores.con, f"SELECT n, m, count(*) FROM {PER_VIDEO} GROUP BY 1, 2")
    sql = "SELECT count(*) FROM sources WHERE status = 'ok' AND coalesce(clips, 0) = 0"
    silent = scores.once("silent sources", lambda: fetch(scores.con, sql)[0][0])
    most = max((before for before, _, _ in rows), default=1)
    edges = [0, 1]
    while edges[-1] <= most:
        edges.append(edges[-1] * 2)
    before_n, after_n = [0] * (len(edges) - 1), [0] * (len(edges) - 1)
    before_n[0] = after_n[0] = silent
    total = [0, 0]
    for before, after, n in rows:
        before_n[before.bit_length()] += n
        after_n[after.bit_length()] += n
        total = [total[0] + before * n, total[1] + after * n]
    count = sum(n for _, _, n in rows) + silent
    return {
        "edges": edges,  # bin i holds sources with edges[i] <= clips < edges[i + 1]
        "before": before_n,
        "after": after_n,
        "mean_before": total[0] / count if count else None,
        "mean_after": total[1] / count if count else None,
    }


PER_SOURCE: pa.Schema = pa.schema(
    [
        *[schema.SOURCES.field(name) for name in ("source_id", "source_uri", "status", "reason", "duration_s")],
        *[schema.SOURCES.field(name) for name in LOSSES],
        pa.field("clips", pa.int64(), metadata={"doc": "candidate clips"}),
        pa.field("candidate_s", pa.float64(), metadata={"doc": "seconds in candidate clips", "unit": "s"}),
        pa.field("kept_clips", pa.int64(), metadata={"doc": "clips that the decision keeps"}),
        pa.field("kept_s", pa.float64(), metadata={"doc": "seconds that the decision keeps", "unit": "s"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)


def per_source(scores: Snapshot, bounds: Sequence[Bound], *, batch_rows: int = 65536) -> Iterator[pa.RecordBatch]:
    """The funnel of each source (schema PER_SOURCE), in order of uri. A duplicate has no clips of its own."""
    with counted_runs(scores, judge(scores, bounds).kept, is_trimmed=crop_limit(bounds) is not None):
        reader = scores.con.sql(
            f"SELECT source_id, source_uri, status, reason, duration_s, {', '.join(LOSSES)}, coalesce(n, 0) AS clips, "
            "coalesce(all_us, 0) / 1e6 AS candidate_s, coalesce(m, 0) AS kept_clips, "
            f"coalesce(chosen_us, 0) / 1e6 AS kept_s FROM sources LEFT JOIN {PER_VIDEO} "
            "ON source = CASE WHEN status = 'ok' THEN hash(source_id) END ORDER BY source_uri"
        ).to_arrow_reader(batch_rows)
        for batch in reader:
            columns = [column.cast(field.type) for column, field in zip(batch.columns, PER_SOURCE, strict=True)]
            yield pa.RecordBatch.from_arrays(columns, schema=PER_SOURCE)


def _cuts(con: duckdb.DuckDBPyConnection) -> dict[str, Any]:
    """Cuts by kind, and by the frame rate of the pass that found them; only the `paper` detector has passes."""
    sums = "sum(hard_cuts), sum(gradual_cuts), sum(cuts_1fps), sum(cuts_2fps), sum(cuts_4fps)"
    hard, gradual, *found = fetch(con, f"SELECT {sums} FROM sources")[0]
    passes = [{"fps": fps, "cuts": int(n)} for fps, n in zip((1, 2, 4), found, strict=True) if n is not None]
    return {"hard": int(hard or 0), "gradual": int(gradual or 0), "passes": passes}


def tokens(con: duckdb.DuckDBPyConnection) -> dict[str, int] | None:
    """Tokens that models behind the chat API have read (`in`) and written (`out`); None where none was asked."""
    read, written = fetch(con, "SELECT sum(caption_tokens_in), sum(caption_tokens_out) FROM sources")[0]
    return None if read is None else {"in": round(read), "out": round(written or 0)}


def cost(con: duckdb.DuckDBPyConnection) -> list[dict[str, Any]]:
    """Processor time of each stage that ran, in all and per hour of video that came in."""
    sums = ", ".join(f"sum({name})" for name in COSTS)
    seconds_in, *spent = fetch(con, f"SELECT coalesce(sum(duration_s), 0), {sums} FROM sources")[0]
    return [
        {
            "stage": stage,
            "cpu_s": round(took, 6),
            "cpu_s_per_video_hour": round(took / seconds_in * 3600, 6) if seconds_in else None,
        }
        for stage, took in zip(COSTS.values(), spent, strict=True)
        if took is not None
    ]


# ----------------------------------------------------------------------------------------------------------------------
# What a decision's statistics say of the columns that no rule looks at: the camera's measured motion, the crop
# rectangles of letterboxed clips, and the embeddings.

FLOW = ("flow_dx", "flow_dy", "flow_divergence", "flow_curl", "flow_residual")
CROP = ("crop_left", "crop_top", "crop_right", "crop_bottom")
QUANTILES = (0.0, 0.05, 0.25, 0.5, 0.75, 0.95, 1.0)
READ = 200_000  # clips that are looked at; evenly spaced ones where there are more
CROPS = 12  # rectangles told one by one


def other_columns(scores: Snapshot) -> dict[str, Any]:
    """Distributions of columns that are no scores. The first two are of `read` evenly spaced clips at most.

    Returns:
        `read`; `flow`: {column: {doc, unit, clips, quantiles}} of those that any clip has; `crops`: the commonest
        rectangles (edges as hundredths of the frame's sides, and clips), `cropped`: clips with any bars, of `measured`;
        `embedding`: {models: {model: clips}, errors: [{reason, clips}]}.
    """
    sample = Spaced.up_to(READ, scores.clips)
    with scores.gathered("sampled", _sampled, sample, step="sampling columns"):
        found = {"flow": _flow(scores.con, "sampled")} | _crops(scores.con, "sampled")
    return {"read": -(-scores.clips // sample.stride)} | found | _embedding(scores)


@reusable
def _sampled(part: PartScores, sample: Spaced) -> pa.Table:
    return part.every(sample, (*FLOW, *CROP))


def _flow(con: duckdb.DuckDBPyConnection, some: str) -> dict[str, Any]:
    asked = ", ".join(f"count({name}), quantile_disc({name}, {list(QUANTILES)})" for name in FLOW)
    row = con.execute(f"SELECT {asked} FROM {some}").fetchall()[0]
    found = {}
    for name, clips, values in zip(FLOW, row[::2], row[1::2], strict=True):
        if clips:
            about = schema.CLIPS.field(name).metadata
            found[name] = {"doc": about[b"doc"].decode(), "unit": about[b"unit"].decode(), "clips": clips}
            found[name] |= {"quantiles": {f"{q:g}": value for q, value in zip(QUANTILES, values, strict=True)}}
    return found


def _crops(con: duckdb.DuckDBPyConnection, some: str) -> dict[str, Any]:
    edges = ", ".join(f"round(100 * {name})::INTEGER AS {name}" for name in CROP)
    rows = con.execute(
        f"SELECT {', '.join(CROP)}, count(*) FROM (SELECT {edges} FROM {some} WHERE crop_left IS NOT NULL) "
        "GROUP BY ALL ORDER BY 5 DESC, 1, 2, 3, 4"
    ).fetchall()
    barred = [dict(zip((*CROP, "clips"), row, strict=True)) for row in rows if row[:4] != (0, 0, 100, 100)]
    cropped = sum(each["clips"] for each in barred)
    return {"crops": barred[:CROPS], "cropped": cropped, "measured": sum(row[4] for row in rows)}


def _embedding(scores: Snapshot) -> dict[str, Any]:
    models, errors = map(most_first, tallies(scores, ["embedding_model", "embedding_error"]).values())
    listed = [{"reason": reason, "clips": clips} for reason, clips in errors.items()]
    return {"embedding": {"models": models, "errors": listed}}

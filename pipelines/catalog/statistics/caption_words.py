"""Statistics of captions: how long they are, and the words they are made of.

Of millions of captions the first `READ` are read: clips are ordered by the hash of their source, so these come from
a random choice of sources. How many clips have a caption is counted over all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset import schema
from curation.scorers.captions.kinds import CAPTIONS
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, lasting, reusable
from pipelines.catalog.scores.score_columns import most_first, value_counts
from pipelines.catalog.scores.snapshot import Snapshot, stored_rows
from pipelines.catalog.statistics.flawed_captions import COUNTED_COLUMNS, count_flaws, flaw_rows, without_answers
from pipelines.catalog.tables.spill import number
from pipelines.catalog.tables.sql import fetch, quote

READ = 30_000
_ANY = "any"  # beside the names of the columns


def caption_columns() -> list[str]:
    """The columns of the schema that hold captions, in its order."""
    columns = {f"caption_{kind}" for kind in CAPTIONS}
    return [name for name in schema.CLIPS.names if name in columns]


def captions(con: duckdb.DuckDBPyConnection, columns: Sequence[str], relation: str = "clips") -> dict[str, Any]:
    """Per column of captions: how many `clips` have one, and of those `read`, their length in words and their words.

    A word is a run of letters and digits, apostrophes inside included, in lower case.
    """
    found: dict[str, Any] = {}
    for column in columns:
        words = f"regexp_extract_all(lower({quote(column)}), '[\\p{{L}}\\p{{N}}]+(?:''[\\p{{L}}\\p{{N}}]+)*')"
        clips = number(con, f"SELECT count({quote(column)}) FROM {relation}")
        if not clips:  # most datasets have captions of one kind or none
            nothing = {"min": None, "median": None, "max": None, "mean": None, "total": 0}
            found[column] = {"clips": 0, "read": 0, "words": nothing, "vocabulary": 0, "most_common": {}}
            continue
        con.execute(
            f"CREATE OR REPLACE TEMP TABLE caption_words AS SELECT {words} AS words FROM {relation} "
            f"WHERE {quote(column)} IS NOT NULL LIMIT {READ}"
        )
        table = "caption_words"
        read, shortest, median, longest, mean = fetch(
            con,
            "SELECT count(*), min(n), quantile_disc(n, 0.5), max(n), avg(n) "
            f"FROM (SELECT len(words) AS n FROM {table})",
        )[0]
        vocabulary, total = fetch(
            con, f"SELECT count(DISTINCT word), count(*) FROM (SELECT unnest(words) AS word FROM {table})"
        )[0]
        common = fetch(
            con,
            f"SELECT word, count(*) FROM (SELECT unnest(words) AS word FROM {table}) "
            "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20",
        )
        found[column] = {
            "clips": clips,
            "read": read,
            "words": {"min": shortest, "median": median, "max": longest, "mean": mean, "total": total},
            "vocabulary": vocabulary,
            "most_common": dict(common),
        }
    con.execute("DROP TABLE IF EXISTS caption_words")
    return found


def caption_statistics(scores: Snapshot) -> dict[str, Any]:
    """`captions` of every kind, part by part."""
    columns, found = caption_columns(), {}
    parts = list(scores.map(_captioned, step="counting captions"))
    for column in columns:
        captioned = ClipSet.joined(scores.part_starts, (some[column] for some in parts))
        empty = pa.table({column: pa.array([], pa.string())})
        first = [table.select([column]) for table in stored_rows(scores, _first(captioned), [column])]
        scores.con.register("first_captions", pa.concat_tables([empty, *first]))
        found[column] = captions(scores.con, [column], "first_captions")[column] | {"clips": len(captioned)}
    scores.con.unregister("first_captions")
    return found


def uncaptioned_clips(scores: Snapshot) -> ClipSet:
    """Return the clips without a stored caption of any kind."""

    def find() -> ClipSet:
        parts = scores.map(_captioned, step="counting captions")
        return ~ClipSet.joined(scores.part_starts, (some[_ANY] for some in parts))

    found: ClipSet = scores.once("uncaptioned", find)
    return found


@lasting
def _captioned(part: PartScores) -> dict[str, np.ndarray]:
    found, has_text = {}, np.zeros(part.clips, bool)
    for column in caption_columns():
        texts = part.stored([column])[column]
        found[column] = np.packbits(np.asarray(texts.is_valid(), bool))
        has_text |= np.asarray(pc.not_equal(texts, "").fill_null(False), bool)
    return found | {_ANY: np.packbits(has_text)}


def _first(clips: ClipSet) -> ClipSet:
    """The first READ clips, and up to seven more."""
    bits, left = np.zeros_like(clips.bits), READ
    for start in range(0, len(bits), READ):
        some = clips.bits[start : start + READ]
        counts = np.bitwise_count(some).astype(np.int64)
        bits[start : start + READ] = some * (np.cumsum(counts) - counts < left)
        if (left := left - int(counts.sum())) <= 0:
            break
    return ClipSet(clips.clips, bits)


def caption_origins(scores: Snapshot) -> dict[str, Any]:
    """Per column of captions that a model was asked for: `models` {model: clips}, `errors`, and `fallbacks` {reason:
    clips}, merged captions in whose place one of the two stands; most first."""
    counts = {name: Counter[str]() for name in _origin_columns(caption_columns())}
    for counted in scores.map(_origin_counts, step="counting models and errors"):
        for name, found in counted.items():
            counts[name].update(found)
    return _origins(counts, caption_columns())


@reusable
def _origin_counts(part: PartScores) -> dict[str, dict[str, int]]:
    names = _origin_columns(caption_columns())
    table = part.stored(names)
    return {name: value_counts(without_answers(table[name])) for name in names}


def caption_flaws(scores: Snapshot) -> list[dict[str, Any]]:
    """Count the flawed captions by column, flaw and outcome."""
    return flaw_rows(scores.map(_flaw_counts, step="counting flawed captions"))


@reusable
def _flaw_counts(part: PartScores) -> dict[str, int]:
    return count_flaws(part.stored(COUNTED_COLUMNS))


def _origin_columns(columns: Sequence[str]) -> list[str]:
    return ["merge_fallback", *(f"{column}{end}" for column in columns for end in ("_model", "_error"))]


def _origins(counts: Mapping[str, Counter[str]], columns: Sequence[str]) -> dict[str, Any]:
    found = {}
    for column in (column for column in columns if counts[f"{column}_model"]):
        errors, examples = Counter[str](), dict[str, str]()
        for message, clips in sorted(counts[f"{column}_error"].items()):
            errors[reason := message.partition(":")[0]] += clips
            examples.setdefault(reason, message)
        told = [{"reason": key, "clips": clips, "example": examples[key]} for key, clips in most_first(errors).items()]
        fallbacks = most_first(counts["merge_fallback"]) if column == "caption_merged" else {}
        found[column] = {"models": most_first(counts[f"{column}_model"]), "errors": told, "fallbacks": fallbacks}
    return found

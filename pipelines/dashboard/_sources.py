"""Source videos in Browse: finding them by a part of their name, their order by name, and their timelines."""

from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.by_part import Scores
from curation.decisions.part_scores import PartScores
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.queries.clip_list import SortKey
from pipelines.catalog.words import formatting
from pipelines.catalog.words.timeline import Totals
from pipelines.report import figures
from pipelines.selection import listing
from pipelines.selection.texts import Text, texts_in

BY_NAME, AS_STORED = "source name", "as stored"
"""Orders that are no column."""
_SORTED_CLIPS = 100_000  # up to here the default is by name; beyond, a page's rows would lie all over the files
_NAME = "lower(regexp_extract(split_part(source_uri, '::', 1), '[^/]*$'))"
_TO_PADDED_NAME = (
    (r"(?s)::.*", ""),  # the archive that a member is in
    (r"(?s).*/", ""),
    (r"(\d+)", "0" * 20 + r"\1"),
    (r"0*(\d{20})", r"\1"),
)
_MATCHES = f"status = 'ok' AND contains(CASE WHEN contains($1, '/') THEN lower(source_uri) ELSE {_NAME} END, lower($1))"
_LOSSES = ("lost_transition", "lost_short", "lost_keyframe", "lost_error")


def suggested_uris(scores: Scores, part: str) -> list[str]:
    sql = f"SELECT source_uri FROM sources WHERE {_MATCHES} ORDER BY {_NAME}, 1 LIMIT 20"
    return [without_secrets(uri) for (uri,) in scores.con.execute(sql, [part]).fetchall()]


def matching_ids(scores: Scores, text: str) -> list[str]:
    """The source with this id, URI or file name; else all whose file name contains it, or with a `/`, whose URI does.

    Raises:
        DatasetError: there is none.
    """
    with suppress(DatasetError):
        return [listing.source_id(scores, text)]
    found = scores.con.execute(f"SELECT DISTINCT source_id FROM sources WHERE {_MATCHES}", [text]).fetchall()
    if not found:
        raise DatasetError(f"no video has {text!r} in its name")
    return [source_id for (source_id,) in found]


def default_order(scores: Scores) -> str:
    return BY_NAME if scores.clips <= _SORTED_CLIPS else AS_STORED


def name_keys(descending: bool) -> list[SortKey]:
    """Return the order by the video's file name, with `2.mp4` before `10.mp4`. A video's clips keep their order."""
    return [SortKey(_padded_names, None, descending), SortKey(texts_in, Text("source_uri"), descending)]


def _padded_names(part: PartScores, _: None) -> pa.Array:
    uris = pc.dictionary_encode(part.stored(["source_uri"])["source_uri"].combine_chunks())
    names = pc.utf8_lower(uris.dictionary)
    for pattern, replacement in _TO_PADDED_NAME:
        names = pc.replace_substring_regex(names, pattern, replacement)
    return names.take(uris.indices)


def source_facts(scores: Scores, source_id: str) -> tuple[str, float, Totals]:
    """A source's URI and duration, and what its row records of cuts and lost footage."""
    columns = ("duration_s", "hard_cuts", "gradual_cuts", *(f"{each}_s" for each in _LOSSES))
    sql = f"SELECT source_uri, {', '.join(f'coalesce({each}, 0)' for each in columns)} FROM sources WHERE source_id = ?"
    uri, duration_s, *totals = scores.con.execute(f"{sql} ORDER BY status = 'ok' DESC", [source_id]).fetchall()[0]
    return without_secrets(uri), duration_s, Totals(*totals)


def totals_words(duration_s: float, totals: Totals) -> list[str]:
    lost = {step: getattr(totals, f"{step}_s") for step in _LOSSES}
    return [
        formatting.clock(duration_s),
        f"cuts: {totals.hard_cuts} hard, {totals.gradual_cuts} gradual",
        *(f"{formatting.clock(s)} lost: {figures.WORDS[step].lower()}" for step, s in lost.items() if s),
    ]

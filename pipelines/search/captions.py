"""Rank clips by the words in their captions and transcripts: the more of a query's words, and the rarer, the better."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.decisions.by_part import Scores
from curation.decisions.clip_set import ClipSet
from curation.decisions.part_scores import PartScores
from curation.decisions.score_table import connect, text
from curation.scorers.captions.kinds import CAPTIONS
from curation.scorers.captions.merge import content_words
from pipelines.catalog.rows.journal import Edits
from pipelines.search.vectors import Wanted

_MOST_WORDS = 60  # each has a bit of a whole number
_READ = ("clip_id", "transcript", *(f"caption_{kind}" for kind in CAPTIONS))


class _Search(NamedTuple):
    """`sql` gives the `place` of each clip that has any of the `words`, and a bit for each in `held`."""

    sql: str
    words: int
    most: int
    edited: pa.Table
    transcripts: pa.Table


class _Matches(NamedTuple):
    """The places of clips, the bits of their words, and how many clips of the whole part have each word."""

    places: np.ndarray
    held: np.ndarray
    counts: np.ndarray


def best_captions(
    scores: Scores, edits: Edits, words: str, without: Sequence[str], wanted: Wanted
) -> tuple[np.ndarray, np.ndarray]:
    """Return places, the best first, and the fraction of the words that each clip has, weighted by rarity."""
    terms = _terms(words)[:_MOST_WORDS]
    search = _Search(_sql(terms, without), len(terms), wanted.most, edits.refresh().captions(), edits.transcripts())
    found = _no_matches(search)
    for matches in scores.map(_search_part, search, wanted.within, step="searching captions"):
        found = _first_of_each_kind([found, matches], wanted.most)
    rarity = np.log1p(scores.clips / np.maximum(found.counts, 1))
    likeness = _bits(found.held, len(terms)) @ rarity / max(rarity.sum(), 1e-12)
    best = np.lexsort((found.places, -likeness))[: wanted.most]
    return found.places[best], likeness[best]


def _search_part(part: PartScores, search: _Search, within: ClipSet | None) -> _Matches:
    found = [_no_matches(search)]
    with connect() as con:
        con.register("edited", search.edited)
        con.register("transcripts", search.transcripts)
        for rows, clips in part.stream(_READ):
            con.register("clips", clips.append_column("place", pa.array(np.arange(rows.start, rows.stop))))
            result = con.execute(search.sql).fetchnumpy()
            places, held = np.asarray(result["place"], np.int64), np.asarray(result["held"], np.int64)
            counts = _bits(held, search.words).sum(axis=0)
            if within is not None:
                places, held = places[within(places)], held[within(places)]
            found.append(_Matches(part.start + places, held, counts))
    return _first_of_each_kind(found, search.most)


def _no_matches(search: _Search) -> _Matches:
    return _Matches(np.empty(0, np.int64), np.empty(0, np.int64), np.zeros(search.words, np.int64))


def _first_of_each_kind(found: Sequence[_Matches], most: int) -> _Matches:
    """Rarity is known only at the end. But of clips with the same words, only the first `most` can be the best."""
    places = np.concatenate([each.places for each in found])
    held = np.concatenate([each.held for each in found])
    order = np.lexsort((places, held))
    earlier = np.arange(len(order)) - np.searchsorted(held[order], held[order])
    kept = order[earlier < most]
    return _Matches(places[kept], held[kept], np.sum([each.counts for each in found], axis=0))


def _bits(held: np.ndarray, words: int) -> np.ndarray:
    """Return whether each clip has each word: bool (clips, words)."""
    as_bytes = held.astype("<i8").view(np.uint8).reshape(-1, 8)
    return np.unpackbits(as_bytes, axis=1, count=words, bitorder="little").view(bool)


def _sql(terms: Sequence[str], without: Sequence[str]) -> str:
    bits = " + ".join(f"({_holds(word)}::UTINYINT::BIGINT << {bit})" for bit, word in enumerate(terms))
    refused = [" AND ".join(map(_holds, _terms(phrase))) for phrase in without]
    kept = "".join(f" AND NOT ({each})" for each in refused if each)
    # An edit replaces all of a clip's captions. Each text is put in lower case once, not for each word.
    texts = [f"lower(coalesce(caption_edited, caption_{kind})) AS {kind}" for kind in CAPTIONS]
    texts.append("lower(coalesce(transcript_edited, transcript)) AS spoken")
    source = "clips LEFT JOIN edited USING (clip_id) LEFT JOIN transcripts USING (clip_id)"
    return f"SELECT place, {bits} AS held FROM (SELECT place, {', '.join(texts)} FROM {source}) WHERE held > 0{kept}"


def _terms(phrase: str) -> list[str]:
    """The stems of a phrase's content words; of one in another alphabet its words as they are."""
    return sorted(content_words(phrase)) or phrase.lower().split()


def _holds(word: str) -> str:
    """SQL that says whether one of a clip's texts, in lower case, has a word that begins so. (To join the texts
    first would take three times as long.)"""
    inside, first = text(f" {word}" if word.isascii() else word), text(word)
    tests = [f"contains({kind}, {inside}) OR starts_with({kind}, {first})" for kind in (*CAPTIONS, "spoken")]
    return f"coalesce({' OR '.join(tests)}, false)"

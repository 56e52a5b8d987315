"""What the Browse page shows of one opened dataset, as JSON.

The grid reads only the few columns that a tile needs, and captions after the tiles are on screen: a whole row of a
large Parquet file costs a hundred columns.
"""

import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from typing import Any, get_args

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.advice import split_advice
from curation.clips.delivery import COLUMNS, plan_delivery
from curation.dataset.schema import Score
from curation.rules.columns import Column, suggested
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.scorers.transcript.writing import clip_transcript
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.queries.clip_list import ClipList, Moves, SortKey, places_of
from pipelines.catalog.rows.journal import TAGS
from pipelines.catalog.scores.clip_ids import known_places, with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import delivered_s
from pipelines.catalog.scores.videos import clips_of_sources, videos_without_clips
from pipelines.catalog.statistics.filters import dropping_filters
from pipelines.catalog.tables.media import KeyFrame
from pipelines.catalog.verdicts.bounds import Bound, choices, crop_limit, has_masks
from pipelines.catalog.verdicts.holders import overridden
from pipelines.catalog.verdicts.outcome import outcome
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND, reasons
from pipelines.catalog.words import display, formatting
from pipelines.catalog.words.reasons import filter_words, reasons_words
from pipelines.catalog.words.timeline import Totals, short_shots, timeline
from pipelines.choices.manual_edits import original
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.page import look
from pipelines.dashboard.common.view import View
from pipelines.report import figures
from pipelines.search.find import Found, Question, read_columns
from pipelines.selection import listing
from pipelines.selection.conditions import Text, texts_in
from pipelines.selection.listing import verdicts

PAGE = 48  # tiles
_LISTINGS, _TILES = 16, 20_000  # kept in memory per dataset
_ALL_MATCHES_UP_TO, _BEST_MATCHES = 100_000, 1000  # clips; a larger dataset lists a search's best matches
TILE = (
    *("clip_id", "source_id", "source_uri", "start_s", "duration_s"),
    *("media_file", "media_offset", "media_size", "thumbnail_offset", "thumbnail_size"),
)
_DETAILS = ("width", "height", "rate_fps", "transcript", *(f"caption_{kind}" for kind in CAPTIONS))


class Expired(DatasetError):
    """The page's list of clips is no longer there: the dataset has changed, or many other lists were made since."""


class Browser:
    """One request's access to a dataset, which is pinned to its snapshot."""

    def __init__(self, data: OpenDataset, view: View) -> None:
        self.data, self.view, self.scores, self.edits = data, view, data.snapshot, data.snapshot.edits.refresh()
        self.bounds: list[Bound] = data.bounds(view.rules, view.recorded)
        self._listings: dict[str, listing.Answer] = self.scores.once("listings", dict)

    def start(self, query: listing.Query, ids: Sequence[str] = ()) -> str:
        """Answer a query. Returns the key of the result, which stays as it is while its clips are edited: further
        pages skip no clip, and "select all" means the clips that were counted. `ids` limits it to these clips."""
        return self.remember(self._listed(query, ids))

    def saved_decision(self) -> str:
        """Return the name of the decision that is shown. Raises DatasetError if the filters are not saved."""
        if not self.view.saved:
            raise DatasetError("this needs a saved decision: save the filters on the Decide page first")
        return self.view.saved

    def remember(self, result: listing.Answer) -> str:
        """Keep a result for further requests, and return its key."""
        key = uuid.uuid4().hex
        self._listings[key] = result
        for oldest in list(self._listings)[:-_LISTINGS]:
            self._listings.pop(oldest, None)
        return key

    def _listed(self, query: listing.Query, ids: Sequence[str] = ()) -> listing.Answer:
        """Only here, where a person sees the result before editing it, does a part of a name select sources."""
        scores, by_column = self.scores, replace(query, source="", sort=_column_sort(query.sort))
        within = clips_of_sources(scores, matching_ids(scores, query.source)) if query.source else None
        if ids:
            within = with_ids(scores, ids) if within is None else within & with_ids(scores, ids)
        result = listing.answer(scores, self.edits, self.bounds, by_column, self._search, within=within)
        if query.question and not len(result.clips) and query.min_similarity is query.min_probability is None:
            closest = self._listed(replace(query, min_probability=0.0, sort=""), ids)
            notes = ["no clip reaches the cut-off; these are the closest"] if len(closest.clips) else []
            clips = ClipList.of(scores, closest.clips.page(0, PAGE))
            return replace(closest, clips=clips, notes=result.notes + notes, cutoff=result.cutoff)
        order = query.sort or ("" if query.question else default_order(scores))
        if order.removeprefix("-") == BY_NAME:
            result.clips = ClipList(scores, result.clips.clips, name_keys(order.startswith("-")))
        return result

    def _search(self, question: Question, least: float | None, within: ClipSet) -> Found:
        """A concept needs the clips that it is least sure of, so it ranks all."""
        finder = self.data.finder()
        if self.scores.clips <= _ALL_MATCHES_UP_TO or question.concept:
            return finder.matches(question, least, within)
        found = finder.find(question, _BEST_MATCHES, within).matching(least)
        if len(found.places) < _BEST_MATCHES:
            return found
        note = f"these are the best {formatting.count(_BEST_MATCHES)} matches; add a filter to see others"
        return replace(found, notes=[*found.notes, note])

    def result(self, key: str) -> listing.Answer:
        result = self._listings.pop(key, None)
        if result is None:
            raise Expired("this list of clips is out of date and was reloaded; nothing was changed")
        self._listings[key] = result  # now the last to be evicted
        return result

    @contextmanager
    def carrying_over(self, key: str) -> Iterator[None]:
        """Around a correction, which makes a new snapshot. A result keeps its clips there, whatever their verdicts are
        then, and a clip that has appeared follows the one before it in its video."""
        result = self.result(key)
        yield
        scores = self.data.refresh()
        moves, likeness = Moves(self.scores, scores), result.likeness
        if likeness is not None:
            places = moves.new_places(np.array(list(likeness), np.int64)).tolist()
            likeness = {place: value for place, value in zip(places, likeness.values(), strict=True) if place >= 0}
        carried = replace(result, clips=moves.carried(result.clips), likeness=likeness, telling_frame=None)
        scores.once("listings", dict[str, listing.Answer])[key] = carried

    def places(self, clip_ids: Sequence[str]) -> np.ndarray:
        return places_of(self.scores, clip_ids)

    def rows(self, places: Sequence[int], columns: Sequence[str] = ()) -> list[dict[str, Any]]:
        """The tile's columns of these clips and `columns`, read once."""
        tiles, wanted = self.data.tiles, {*TILE, *columns}
        if len(tiles) > _TILES:
            tiles.clear()
        known = {row["place"]: row for row in list(tiles.values())}
        if new := [place for place in places if not wanted <= known.get(place, {}).keys()]:
            absent = [name for name in wanted if any(name not in known.get(place, {}) for place in new)]
            for row in read_columns(self.scores, new, absent):
                whole = known[row["place"]] = known.get(row["place"], {}) | row
                tiles[whole["clip_id"]] = whole
                known_places(self.scores)[whole["clip_id"]] = whole["place"]
        return [known[place] for place in places]

    def tiles(self, key: str, offset: int, sort: str, details: bool) -> list[dict[str, Any]]:
        result = self.result(key)
        places = result.clips.page(offset, offset + PAGE)
        values = listing.shown_values(result, _column_sort(sort), places)
        limit = crop_limit(self.bounds)
        is_stored = limit is None and not self.edits.corrected
        planned = () if is_stored and not details else COLUMNS
        rows = self.edits.overlay(self.rows(places.tolist(), [*planned, *_DETAILS * details]))
        tiles = self._judged([row | display.delivered_time(row, limit) for row in rows])
        scored = self._scores_at(places) if details else []
        for number, (row, tile) in enumerate(zip(rows, tiles, strict=True)):
            tile |= {
                "source": row["source_id"],
                "uri": without_secrets(row["source_uri"]),
                "image": display.has_thumbnail(row),
            }
            tile |= {"tags": row[TAGS], "badge": "" if values is None else _shown(values[number])}
            tile |= {"details": self._details(row, limit) | {"scores": scored[number]}} if details else {}
            if result.telling_frame:
                tile |= {"frame": get_args(KeyFrame)[result.telling_frame(row["place"])]}
            if planned:
                shown = display.shown_as_delivered(row, limit, has_masks(self.bounds))
                tile |= {"media": shown["_media"], "repair": shown["_repair"], "mask": shown["_mask"]}
        return tiles

    def _scores_at(self, places: np.ndarray) -> list[list[tuple[str, str, str]]]:
        """Return for each clip the title, the value and the name of every score."""
        known = self.scores.known
        measured = [score for score in known if self.scores.measured[score.name].scored]
        rows = self.rows(places.tolist(), [score.column + ending for score in measured for ending in ("", "_error")])
        titles = {score.name: filter_words(score.name, known) for score in measured}
        return [[(titles[each.name], _shown(_value_of(each, row)), each.name) for each in measured] for row in rows]

    def _judged(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Each clip's reasons, or instead its manual choice and the reasons that this overrides."""
        chosen, whys = choices(self.bounds), self.data.reasons_of(self.bounds, rows)
        kept = [row["place"] for row in rows if chosen.get(row["clip_id"]) == "keep"]
        failed = overridden(self.scores, reasons(self.scores, self.bounds), kept) if kept else []
        overrides = dict(zip(kept, failed, strict=True))
        whys = [[] if row["clip_id"] in chosen else why for row, why in zip(rows, whys, strict=True)]
        return [
            {"id": row["clip_id"], "place": row["place"], "start": row["start_s"], "duration": row["duration_s"]}
            | {
                "why": reasons_words(why, self.scores.known),
                "overrides": reasons_words(overrides.get(row["place"], ()), self.scores.known),
                "look": look(why),
                "choice": chosen.get(row["clip_id"], ""),
            }
            for row, why in zip(rows, whys, strict=True)
        ]

    def _details(self, row: dict[str, Any], limit: float | None) -> dict[str, Any]:
        delivery, transcript = plan_delivery(row, limit, masks=has_masks(self.bounds)), clip_transcript(row)
        rate = "" if delivery.distinct else f"{row['rate_fps']:.4g} fps"  # else the repair names both rates
        return {
            "caption": {"text": clip_caption(row) or "", "original": original(row) or ""},
            "transcript": None if transcript is None else {"text": transcript, "original": row["transcript"] or ""},
            "captions": [(kind, text) for kind in CAPTIONS if (text := row[f"caption_{kind}"])],
            "format": ", ".join(filter(None, (f"{row['width']}×{row['height']}", delivery.words(), rate))),
        }

    def summary(self, key: str) -> dict[str, Any]:
        """What surrounds the grid: counts, and the options of its menus."""
        result, changes = self.result(key), self.edits.changes
        undone, notes = {each.undoes for each in changes}, [split_advice(note) for note in result.notes]
        return {
            "listing": key,
            "total": len(result.clips),
            "all": self.scores.clips,
            "order": default_order(self.scores),
            "duration": formatting.clock(delivered_s(self.scores, result.clips.clips, crop_limit(self.bounds))),
            "notes": [fact for fact, _ in notes],
            "offer": next((remedy for _, remedy in notes if remedy), None),
            "cutoff": result.cutoff,
            "decision": self.view.saved,
            "decisions": self.data.decisions(),
            "verdicts": self._verdict_menu(),
            "without_clips": videos_without_clips(self.scores),
            "tags": self.edits.tags(),
            "history": [asdict(each) | {"undone": each.number in undone} for each in changes[:-31:-1]],
        }

    def _verdict_menu(self) -> list[tuple[str, str, int]]:
        """Each verdict with its words and its number of clips. A filter with several reasons is followed by them."""
        result = outcome(self.scores, self.bounds)
        counts = verdicts(self.scores, self.bounds, result)
        general = ("kept", "dropped", "repaired", "masked", KEPT_BY_HAND)
        menu = [(name, name, counts[name]) for name in general if name in counts]
        for each in dropping_filters(result, self.scores.known):
            menu.append((each.alone.verdict, each.name, each.alone.clips))
            menu += [(side.verdict, f"\N{EN DASH} {words}", side.clips) for words, side in each.sides.items()]
        return menu

    def columns(self) -> list[dict[str, Any]]:
        """What can be sorted and filtered by: measured scores and common columns first."""
        scores = self.scores
        plain = {each.name: each for each in scores.filterable if isinstance(each, Column)}
        measured = [each for each in scores.known if scores.measured[each.name].scored]
        common = [plain.pop(name) for name in dict.fromkeys(suggested(scores.filterable)) if name in plain]
        return [
            {"name": each.name, "group": group, "text": each.kind == "label", "labels": each.labels, "doc": each.doc}
            | {"title": filter_words(each.name, scores.known)}
            for group, columns in (("Clip", common), ("Scores", measured), ("Other columns", plain.values()))
            for each in columns
        ]

    def timeline(self, name: str) -> dict[str, Any] | None:
        """All clips of a source with its cuts and lost footage; None if several sources match the name."""
        source_id, *others = matching_ids(self.scores, name)
        if others:
            return None
        uri, duration_s, totals = source_facts(self.scores, source_id)
        places = clips_of_sources(self.scores, [source_id]).places().tolist()
        rows = sorted(self.rows(places, ["shot", "mode"]), key=lambda row: row["start_s"])
        drawn = timeline(rows, duration_s)
        short = {gap.start_s: gap for gap in short_shots(rows, drawn, totals)}
        return {
            "uri": uri,
            "words": totals_words(drawn.duration_s, totals),
            "duration": drawn.duration_s,
            "clips": self._judged(rows),
            "cuts": drawn.cuts_s,
            "lost": [gap for gap in drawn.lost if gap.start_s not in short],
            "short": list(short.values()),
            "short_s": totals.lost_short_s,
        }


def _column_sort(sort: str) -> str:
    return "" if sort.removeprefix("-") in (BY_NAME, AS_STORED) else sort


def _value_of(score: Score, row: dict[str, Any]) -> Any:
    """Return a clip's label or number, or of its frames the highest one."""
    value = None if row[f"{score.column}_error"] else row[score.column]
    if isinstance(value, list):
        return max(value) if value and None not in value else None
    return value


def _shown(value: Any) -> str:
    """A value for a tile. Whole numbers, such as a height, are not rounded."""
    value = float(value) if isinstance(value, np.floating) else value
    whole = type(value) is int or (isinstance(value, float) and value.is_integer())
    return str(int(value)) if whole else formatting.score(value)


# ----------------------------------------------------------------------------------------------------------------------
# Source videos in Browse: finding them by a part of their name, their order by name, and their timelines.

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


def suggested_uris(scores: Snapshot, part: str) -> list[str]:
    sql = f"SELECT source_uri FROM sources WHERE {_MATCHES} ORDER BY {_NAME}, 1 LIMIT 20"
    return [without_secrets(uri) for (uri,) in scores.con.execute(sql, [part]).fetchall()]


def matching_ids(scores: Snapshot, text: str) -> list[str]:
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


def default_order(scores: Snapshot) -> str:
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


def source_facts(scores: Snapshot, source_id: str) -> tuple[str, float, Totals]:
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

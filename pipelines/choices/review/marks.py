"""The marks that recur in a dataset's videos: learn them, find them in the other videos, and apply or dismiss them.

Of each video, the start of one clip is searched. `cache/marks.json` has the templates and the clips that show each, so
that a dataset that grows repeats little work. Applying or dismissing a mark is a change of the journal, like a box that
a person draws.
"""

import base64
import json
import shlex
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, PART
from curation.clips.frames import ClipFrames
from curation.clips.mask import MASKED_FROM, OVERLAY_BOXES, stored_mask
from curation.dataset.large_columns import id_numbers
from curation.errors import CannotDecode
from curation.machine import cpu_count
from curation.plural import plural
from curation.scorers.overlays.agencies import Detail
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.recurring import Example, Template, detail_of, learn_templates
from curation.scorers.overlays.scorer import Overlays
from curation.stored_records import parse_record
from pipelines.catalog.dataset import Dataset, check_is_dataset
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.outputs import removals, write_unless_removed
from pipelines.catalog.rows.corrected_values import Sides, is_centred_in, mark_sides
from pipelines.catalog.rows.journal import OVERLAY, YES, Change, Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.tables.media import clip_media
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.transaction import open_for_reading
from pipelines.choices.video_choices import choose_overlay
from workers.tasks import each

# ----------------------------------------------------------------------------------------------------------------------
# The one clip of each video that is searched for recurring marks. Its row is read only when it is needed.

Row = Mapping[str, Any]

INSIDE_BARS = ("crop_left", "crop_top", "crop_right", "crop_bottom")
TIMES_S = np.array([0, 0.5, 1, 1.5])
"""The times of the frames that are searched."""

_COLUMNS = ["clip_id", *PART, *INSIDE_BARS, CORRECTION, OVERLAY_BOXES, "crop_area_model"]
_COLUMNS += ["source_id", "source_uri", "duration_s", "rate_fps"]
_BEST_FIRST = "is_drawn DESC, duration_s DESC, clip_id"
_CANDIDATES = """
    CREATE TABLE candidates (
        clip_id VARCHAR, source_id VARCHAR, duration_s DOUBLE, number UBIGINT, is_drawn BOOL, has_box BOOL, part INTEGER
    )
"""
_CHOSEN = f"""
    CREATE TABLE chosen AS FROM candidates
    QUALIFY rank() OVER (PARTITION BY source_id ORDER BY {_BEST_FIRST}) = 1 ORDER BY part;
    DROP TABLE candidates
"""


class SearchedClips:
    """Of the clips of a video that were searched for overlays, one with a drawn box, or else the longest.

    Attributes:
        numbers: their `id_numbers`, by which they are named here.
    """

    def __init__(self, dataset: Dataset, drawn: Collection[str]) -> None:
        self._parts, self._con = clip_parts(dataset), spilling()
        self._con.execute(_CANDIDATES)
        found = over_parts(_candidates, self._parts, pa.array(drawn, pa.string()), step="reading overlays")
        for index, candidates in enumerate(found):
            insert(self._con, "candidates", candidates, part=index)
        self._con.execute(_CHOSEN)
        chosen = self._con.execute("SELECT number, part FROM chosen").fetchnumpy()
        self.numbers = np.asarray(chosen["number"])
        self._starts = np.searchsorted(np.asarray(chosen["part"]), np.arange(len(self._parts) + 1))

    def examples(self, most: int) -> list[Row]:
        """Return clips with an overlay that lasts through the searched frames, the drawn and the longest first."""
        sql = f"SELECT clip_id, number FROM chosen WHERE has_box ORDER BY {_BEST_FIRST} LIMIT {most}"
        best = self._con.sql(sql).to_arrow_table()
        rows = {row["clip_id"]: row for row in self.rows(best["number"].to_numpy())}
        return [rows[clip_id] for clip_id in best["clip_id"].to_pylist() if clip_id in rows]

    def rows(self, numbers: np.ndarray) -> Iterator[Row]:
        """Yield the rows of those that have one of these numbers."""
        is_wanted = np.isin(self.numbers, numbers)
        for part, start, end in zip(self._parts, self._starts, self._starts[1:], strict=False):
            wanted = self.numbers[start:end][is_wanted[start:end]]
            for clips in part.batches(_COLUMNS) if len(wanted) else ():
                yield from clips.filter(np.isin(id_numbers(clips["clip_id"]), wanted)).to_pylist()


def _candidates(part: ClipPart, drawn: pa.Array) -> pa.Table:
    clips = part.read(["clip_id", "source_id", "duration_s", "crop_left", OVERLAY_BOXES])
    clips = clips.filter(pc.and_(clips[OVERLAY_BOXES].is_valid(), clips["crop_left"].is_valid()))
    lists = clips[OVERLAY_BOXES].combine_chunks()
    boxes = {name: np.asarray(lists.flatten().field(name), float) for name in ("probability", "start_s", "end_s")}
    lasts = (boxes["probability"] >= MASKED_FROM) & (boxes["start_s"] == 0) & (boxes["end_s"] >= TIMES_S[-1])
    columns = {name: clips[name] for name in ("clip_id", "source_id", "duration_s")}
    columns["number"] = id_numbers(clips["clip_id"])
    columns["is_drawn"] = pc.is_in(clips["clip_id"], drawn)
    columns["has_box"] = np.isin(np.arange(len(clips)), np.asarray(lists.value_parent_indices())[lasts])
    return pa.table(columns)


# ----------------------------------------------------------------------------------------------------------------------

# ----------------------------------------------------------------------------------------------------------------------
# `cache/marks.json`: the templates of recurring marks and where they were found. No video is searched twice.

FILE = "cache/marks.json"


def numbers_of(clip_ids: Iterable[str]) -> np.ndarray:
    """Return the numbers that stand for these clips, 8 bytes each."""
    return id_numbers(pa.chunked_array([list(clip_ids)], pa.string()))


@dataclass
class MarkCache:
    """The result of a search. Clips are given by `numbers_of`.

    Attributes:
        examples: the clips that the templates may have been learned from.
        showing: for each template, the clips that show it.
    """

    searched: np.ndarray = field(default_factory=partial(numbers_of, ()))
    examples: np.ndarray = field(default_factory=partial(numbers_of, ()))
    templates: list[Template] = field(default_factory=list)
    showing: list[np.ndarray] = field(default_factory=list)


def read_cache(dataset: Dataset) -> MarkCache:
    """Return an empty cache if the file is missing or damaged. Raises NewerFormat."""
    try:
        saved = parse_record(dict, read_migrated(dataset.storage, FILE), dataset.storage.url(FILE))
        templates = [
            Template(np.array(detail, np.float32), Rect(*box), tuple(shape), scenes)
            for detail, box, shape, scenes in saved["templates"]
        ]
        showing = list(map(_decoded, saved["showing"]))
        return MarkCache(_decoded(saved["searched"]), _decoded(saved["examples"]), templates, showing)
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return MarkCache()


def write_cache(dataset: Dataset, cache: MarkCache) -> None:
    """Store the cache. A read-only dataset is searched each time."""
    saved = {
        "searched": _encoded(cache.searched),
        "examples": _encoded(cache.examples),
        "templates": [each._replace(detail=each.detail.astype(int).tolist()) for each in cache.templates],
        "showing": list(map(_encoded, cache.showing)),
    }
    with suppress(PermissionError):
        dataset.storage.write(FILE, json.dumps(saved, separators=(",", ":")).encode())


def _encoded(numbers: np.ndarray) -> str:
    return base64.b64encode(numbers.astype("<u8").tobytes()).decode()


def _decoded(saved: str) -> np.ndarray:
    return np.frombuffer(base64.b64decode(saved), "<u8")


# ----------------------------------------------------------------------------------------------------------------------


Show = Callable[[int, int], None]
"""Is told how many videos have been searched, and how many are to be."""

_COUNTED: Row = {}
_EXAMPLES, _VIDEOS_AT_ONCE = 300, 16
_CERTAIN_SCENES = 3
_MOST_MARKED = 20_000  # videos in which a job applies a mark; every reader repairs their clips again


class Mark(NamedTuple):
    """A recurring mark, with a clip of each video that shows it, by what the mark is there now."""

    template: Template
    overlaid: list[Row]
    missed: list[Row]
    dismissed: list[Row]

    @property
    def clips(self) -> list[Row]:
        """All of them, the missed ones first."""
        return [*self.missed, *self.overlaid, *self.dismissed]

    @property
    def is_certain(self) -> bool:
        """Whether it needs no person. A car's bonnet recurs too, but the search seldom takes it for an overlay."""
        is_usual = len(self.overlaid) >= len(self.missed) and not self.dismissed
        return is_usual and self.template.scenes >= _CERTAIN_SCENES

    @property
    def by_state(self) -> dict[str, list[Row]]:
        """The lists that are not empty, by their plain words."""
        states = {"an overlay": self.overlaid, "missed": self.missed, "dismissed": self.dismissed}
        return {state: rows for state, rows in states.items() if rows}

    @property
    def words(self) -> str:
        """Such as "18 videos: an overlay in 15, missed in 3"."""
        said = ", ".join(f"{state} in {len(rows)}" for state, rows in self.by_state.items())
        return f"{len(self.clips)} video{'s' * (len(self.clips) != 1)}: {said}"


def find_marks(dataset: Dataset, show: Show = lambda *_: None, *, learn: bool = False) -> list[Mark]:
    """Return the marks, the commonest first. They are learned again with `learn`, or once the videos have doubled."""
    return _find(dataset, show, learn, overlaid_rows=True)


def _find(dataset: Dataset, show: Show, learn: bool, overlaid_rows: bool) -> list[Mark]:
    """Without `overlaid_rows`, the rows in `Mark.overlaid` are empty: one mark may be in millions of videos."""
    check_is_dataset(dataset)
    open_for_reading(dataset)
    removed_before = removals(dataset.storage)
    journal = Edits(dataset).refresh().with_prefix(OVERLAY)
    drawn = {clip_id for clip_id, fields in journal.items() if YES in fields.values()}
    clips, cache = SearchedClips(dataset, drawn), read_cache(dataset)
    if learn or len(clips.numbers) >= 2 * len(cache.searched):
        examples = clips.examples(_EXAMPLES)
        if len(examples) < 2 and not drawn:
            return []
        cache = _learned(dataset, examples, drawn, show)
        _search_new(dataset, clips, _unsearched(clips, cache), cache, show)
        _store(dataset, cache, removed_before)
    elif len(new := _unsearched(clips, cache)):
        _search_new(dataset, clips, new, cache, show)
        _store(dataset, cache, removed_before)
    marks = [
        _mark(template, clips.rows(numbers), journal, overlaid_rows)
        for template, numbers in zip(cache.templates, cache.showing, strict=True)
    ]
    return sorted((mark for mark in marks if mark.clips), key=lambda mark: -len(mark.clips))


def _learned(dataset: Dataset, examples: Sequence[Row], drawn: Collection[str], show: Show) -> MarkCache:
    """Learn the templates, and search the examples for them while their frames are at hand."""
    details = list(_in_tasks(_details, dataset, examples, len(examples), show))
    templates = learn_templates([_example(row, detail, row["clip_id"] in drawn) for row, detail in details])
    showing = [numbers_of(row["clip_id"] for row, detail in details if each.find(detail)) for each in templates]
    searched = numbers_of(row["clip_id"] for row in examples)
    return MarkCache(searched, searched, templates, showing)


def _unsearched(clips: SearchedClips, cache: MarkCache) -> np.ndarray:
    """Return the numbers of the clips that the cache lacks. Among millions, Arrow finds them faster than NumPy."""
    is_searched = np.asarray(pc.is_in(pa.array(clips.numbers), pa.array(cache.searched)), bool)
    return np.asarray(clips.numbers[~is_searched])


def _search_new(dataset: Dataset, clips: SearchedClips, new: np.ndarray, cache: MarkCache, show: Show) -> None:
    """Search the clips with the numbers `new`, and add them to the cache."""
    showing = [array("Q", numbers) for numbers in cache.showing]
    rows = clips.rows(new) if cache.templates else ()
    for number, index in _in_tasks(partial(_search, cache.templates), dataset, rows, len(new), show):
        showing[index].append(number)
    cache.searched = np.sort(np.concatenate([cache.searched, new]))
    cache.showing = [np.sort(np.array(numbers, np.uint64)) for numbers in showing]


def _store(dataset: Dataset, cache: MarkCache, removed_before: list[Any]) -> None:
    """Write the cache, unless a takedown has met the search: a template may then have pixels of the removed video."""
    with suppress(PermissionError):
        write_unless_removed(dataset.storage, removed_before, partial(write_cache, dataset, cache))


def forget_marks_of(dataset: Dataset, clip_ids: Collection[str]) -> None:
    """Take removed clips out of the cache. If a template may have pixels of one, the whole cache is deleted."""
    cache, removed = read_cache(dataset), numbers_of(clip_ids)
    if not len(cache.searched) or (cache.templates and np.isin(removed, cache.examples).any()):
        dataset.storage.remove(FILE)
        return
    cache.searched = cache.searched[~np.isin(cache.searched, removed)]  # `setdiff1d` takes seconds for millions
    cache.examples = np.setdiff1d(cache.examples, removed)
    cache.showing = [np.setdiff1d(numbers, removed) for numbers in cache.showing]
    write_cache(dataset, cache)


def settle_mark(dataset: Dataset, mark: Mark, *, present: bool) -> Change | None:
    """Make a mark an overlay in all of its videos or, unless `present`, in none."""
    rows = [*mark.missed, *mark.dismissed] if present else [*mark.missed, *mark.overlaid]
    return choose_overlay(dataset, [row["clip_id"] for row in rows], mark.template.sides, present) if rows else None


def apply_certain_marks(dataset: Dataset, show: Show) -> list[str]:
    """Do what a job does without a person, and return a line for each mark that the search had missed somewhere.

    Clips that an earlier release has scored keep their verdicts. So do corrected ones, or a rerun would redo an undo.
    """
    lines, version, corrected = [], f"crop_area@{Overlays.version}+", Edits(dataset).refresh().corrected
    for mark in _find(dataset, show, learn=False, overlaid_rows=False):
        untouched = (row for row in mark.missed if row["clip_id"] not in corrected)
        missed = [row for row in untouched if row["crop_area_model"].startswith(version)]
        if len(missed) > _MOST_MARKED and mark.is_certain:
            lines.append(
                f"a mark was missed in {plural(len(missed), 'video')}, but a job corrects at most {_MOST_MARKED:,}"
            )
        elif missed and mark.is_certain:
            settle_mark(dataset, mark._replace(missed=missed), present=True)
            lines.append(f"a mark found in {len(mark.overlaid)} videos is now removed from {len(missed)} more")
        elif missed and not mark.dismissed:
            lines.append(f"a possible mark recurs in {len(mark.clips)} videos")
    return [f"{line}; see `clipmill marks {shlex.quote(str(dataset))}`" for line in lines]


def _lasting_boxes(row: Row) -> list[Sides]:
    return [box[:4] for box in stored_mask(row) if box.start_s == 0 and box.end_s >= TIMES_S[-1]]


def _example(row: Row, detail: Detail, is_drawn: bool) -> Example:
    boxes = np.rint(np.multiply(_lasting_boxes(row), detail.shape[::-1] * 2)).astype(int).tolist()
    return Example(detail, [Rect(*box) for box in boxes], is_drawn)


def _mark(
    template: Template, rows: Iterable[Row], journal: Mapping[str, Mapping[str, str]], overlaid_rows: bool
) -> Mark:
    mark, sides = Mark(template, [], [], []), template.sides
    for row in rows:
        cleared = [mark_sides(field) for field, value in journal.get(row["clip_id"], {}).items() if value != YES]
        is_on_bars = not is_centred_in(sides, [row[side] for side in INSIDE_BARS])
        if any(is_centred_in(sides, box) for box in cleared):
            mark.dismissed.append(row)
        elif is_on_bars or any(is_centred_in(sides, box) or is_centred_in(box, sides) for box in stored_mask(row)):
            mark.overlaid.append(row if overlaid_rows else _COUNTED)
        else:
            mark.missed.append(row)
    return mark


def _in_tasks(
    work: Callable[..., Any], dataset: Dataset, rows: Iterable[Row], videos: int, show: Show
) -> Iterator[Any]:
    """Yield what `_details` or `_search` returns for the rows of so many videos."""
    ahead = iter(rows)
    calls = ((dataset.storage.uri, some) for some in iter(lambda: list(islice(ahead, _VIDEOS_AT_ONCE)), []))
    for done, results in enumerate(each(work, calls, local_threads=cpu_count()), start=1):
        show(min(done * _VIDEOS_AT_ONCE, videos), videos)
        yield from results


def _details(root: str, rows: Sequence[Row]) -> list[tuple[Row, Detail]]:
    dataset, details = Dataset(root), []
    for row in rows:
        with suppress(CannotDecode):  # its media may be pruned
            frames = ClipFrames(clip_media(dataset, row)).gray(np.rint(TIMES_S * row["rate_fps"]).astype(int))
            details.append((row, detail_of(frames)))
    return details


def _search(templates: Sequence[Template], root: str, rows: Sequence[Row]) -> list[tuple[int, int]]:
    """Return the clip's number and the template's index for each mark that these clips show."""
    found = []
    for row, detail in _details(root, rows):
        (number,) = numbers_of([row["clip_id"]]).tolist()
        found += [(number, index) for index, template in enumerate(templates) if template.find(detail)]
    return found

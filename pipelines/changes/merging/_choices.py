"""Give a merged dataset what people have decided in its parts.

Each video's record keeps the parts' choices apart from the merged dataset's own (`pipelines.choices.footage.rule`), so
a merge only has to replace the former, and let the clips follow.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.sets import change_set, stored_sets
from pipelines.catalog.rows import corrected_scores
from pipelines.catalog.rows.journal import TAG, Edits, conflict_warnings
from pipelines.catalog.tables.unfinished import HELD, MERGE
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.words.formatting import some_of
from pipelines.changes.merging._carried import Carried
from pipelines.changes.merging._members import Member, reading
from pipelines.changes.merging._sources import MergedSources
from pipelines.choices.by_clip import Fields, videos_with_choices, with_prefix
from pipelines.choices.clip_changes import changing, hold
from pipelines.choices.footage.cuts import Layout
from pipelines.choices.footage.former_clips import remember_clips
from pipelines.choices.footage.layouts import joined_columns
from pipelines.choices.footage.record import read_records
from pipelines.choices.footage.rule import COLUMN, DECISION, DROP, SET, Conflict, PlacedClip, VideoChoices
from pipelines.choices.footage.spans import without
from pipelines.choices.joined_columns import columns_joined_here, store_corrected_columns
from pipelines.choices.pending_changes import Following
from pipelines.choices.writes import write


class _InPart(NamedTuple):
    """One video in one part."""

    chosen: VideoChoices
    layout: Layout


class PartChoices:
    """Reads the parts when it is made, so that a damaged file stops a merge before its tables have changed."""

    def __init__(self, members: Sequence[Member], merged: Dataset, sources: MergedSources, warnings: list[str]) -> None:
        self._members, self._merged, self._sources, self._warnings = members, merged, sources, warnings
        self._renamed, self._own_columns = sources.videos_by_former_id(), columns_joined_here(merged)
        self._sets: set[str] = set()
        self._parts: dict[str, list[_InPart]] = defaultdict(list)
        recorded, columns = [], set[str]()
        videos = videos_with_choices(merged) | read_records(merged).keys()
        for member in members:
            with reading(member):
                open_for_reading(member.dataset, settled=True)
                recorded.append(set(read_records(member.dataset)))
                videos |= videos_with_choices(member.dataset) | recorded[-1]
                columns.update(joined_columns(member.dataset.clip_schema()))
                self._sets.update(name for name, _ in stored_sets(member.dataset))
        if columns or joined_columns(merged.clip_schema()):  # the rows of all other videos bring their values along
            videos |= sources.videos_cut_differently()
        self._videos = {self._renamed.get(video, video) for video in videos}
        self._in_parts = sources.videos_in(None, self._videos)
        for number, member in enumerate(members):
            with reading(member):
                self._read(member, sources.videos_in(number, self._videos) | recorded[number])
        if both := sorted(columns & self._own_columns):
            warnings.append(f"joined both in a part and in {merged}, whose values are kept: {some_of(both)}")

    def _read(self, member: Member, videos: Collection[str]) -> None:
        following = Following(Edits(member.dataset), videos)
        following.take_in()
        for video, record in following.records.items():
            self._parts[self._renamed.get(video, video)].append(_InPart(record.chosen, following.layouts[video]))

    def hold(self) -> None:
        """Record the merged dataset's own choices, just before its tables are replaced."""
        merged = self._merged
        remember_clips(merged, self._sources.lost_ids())
        former_ids = {old for old, new in self._renamed.items() if new in self._videos}
        if videos := self._videos | former_ids | videos_with_choices(merged):
            theirs = {video: VideoChoices(parts=[each.chosen for each in its]) for video, its in self._parts.items()}
            hold(merged, videos, command=MERGE, prepare=lambda following: Carried(merged).migrate(following, theirs))

    def follow(self) -> Fields:
        """Give the new clips their choices. Returns the manual choices that have changed, by decision."""
        merged = self._merged
        for name in self._sets.difference(name for name, _ in stored_sets(merged)):
            change_set(merged, name, {})  # a rule may name one that has no clip
        if not merged.storage.exists(HELD):
            return {}
        with changing(merged) as catalog:
            videos = self._in_parts | read_records(merged).keys()
            following = Following(catalog.edits, videos, self._renamed)
            following.take_in_held()
            conflicts = _Conflicts(set(), set(), set())
            for video in following.records:
                self._inherit(following, video, conflicts)
            clip_ids = {clip_id for record in following.records.values() for clip_id in record.clips}
            for member in self._members:
                corrected_scores.copy_scores(member.dataset, merged, clip_ids)
            write(catalog, following.writes("merge"))
        store_corrected_columns(merged)
        self._warnings += conflicts.warnings(merged, following.conflicts)
        return with_prefix(following.fields, DECISION)

    def release(self) -> None:
        """Let people use the dataset again, once its decisions have the choices."""
        self._merged.storage.remove(HELD)

    def _inherit(self, following: Following, video: str, conflicts: "_Conflicts") -> None:
        chosen, parts = following.records[video].chosen, self._parts.get(video, [])
        before = VideoChoices(parts=chosen.parts)
        chosen.parts = [each.chosen for each in parts if each.chosen]
        after = VideoChoices(parts=chosen.parts)
        layout = following.recut(video, (each.layout for each in parts))
        for name in after.fields():
            if name.startswith(COLUMN) and name.removeprefix(COLUMN) not in self._own_columns:
                chosen.withdraw(name, after.chosen(name))  # as in the rows of `clips/`
            if not name.startswith((TAG, SET, COLUMN)):
                conflicts.find(name, layout.clips(), VideoChoices(chosen.choices), before, after)
            if name.startswith(DECISION):
                chosen.withdraw(name, without(after.chosen(name, DROP), before.chosen(name, DROP)))
        following.give(video, layout)


class _Conflicts(NamedTuple):
    """Where the parts differ, where the merged dataset keeps its own value, and where a part's new drop beats that."""

    between_parts: set[Conflict]
    kept: set[Conflict]
    dropped: set[Conflict]

    def find(
        self, name: str, clips: list[PlacedClip], own: VideoChoices, before: VideoChoices, after: VideoChoices
    ) -> None:
        for clip in clips:
            conflict, theirs = Conflict(name, clip.clip_id), after.value(name, clip)
            if not own.meeting(name, clip):
                if len({part.value(name, clip) for part in after.parts} - {None}) > 1:
                    self.between_parts.add(conflict)
            elif theirs not in (before.value(name, clip), own.value(name, clip)):
                (self.dropped if name.startswith(DECISION) and theirs == DROP else self.kept).add(conflict)

    def warnings(self, merged: Dataset, in_new_clips: Sequence[Conflict]) -> Iterator[str]:
        said = (
            "the parts disagree. A drop or a yes wins, otherwise the first part:",
            f"changed both in a part and in {merged}, whose version is kept:",
            f"dropped in a part, which wins over what {merged} had:",
        )
        yield from (f"{words} {some_of(sorted(found))}" for words, found in zip(said, self, strict=True) if found)
        yield from conflict_warnings([each for each in in_new_clips if not any(each in found for found in self)])

"""Let the choices follow the footage when a video's clips change.

    a correction:      correct
    a job or a merge:  hold (whatever commits sources) -> the clips are replaced -> follow_held (the transaction)

Transactions and readers call `finish_change` first, so that it does not matter where one of these was interrupted.

A merge, or a job with time spans, holds in memory the rows of each video that has a choice. A joined column alone
causes this only for a video that is cut again, or that has several lists of spans.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from curation.dataset.video_identity import video_id
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.queries.cache import Catalog, open_catalog
from pipelines.catalog.rows.journal import (
    CONCEPT,
    CORRECTING,
    FOLLOWED,
    FOOTAGE,
    OVERLAY,
    SUBJECT,
    TAG,
    TRANSCRIPT,
    VIDEO,
    Change,
    Edits,
    Values,
)
from pipelines.catalog.scores.stamps import table_files
from pipelines.catalog.tables.unfinished import HELD, JOB, WRITES, Held, read_held
from pipelines.catalog.transaction import transaction
from pipelines.choices.by_clip import ByClip, Fields, journal_values
from pipelines.choices.footage.cuts import Layout, take_in_cuts, with_chosen_cuts
from pipelines.choices.footage.layouts import read_layouts, stored_subject, stored_times, videos_of
from pipelines.choices.footage.record import ByField, File, Note, Record, on_all_frames, read_records, write_records
from pipelines.choices.footage.rule import COLUMN, DECISION, DROP, SET, Conflict, PlacedClip, VideoChoices, without
from pipelines.choices.writes import Writes, finish_writes, write

# ----------------------------------------------------------------------------------------------------------------------
# The choices of some videos on their way from the clips that these had to the clips that they have.

Fixed = Mapping[tuple[str, str], str | None]
"""Values by field and clip id that a clip gets, whatever the rule says."""


class Following:
    """Reads some videos when it is made, and collects what has to be written.

    Attributes:
        layouts, records: by video.
        fields: the values that differ from those which the clip ids have.
        conflicts: where different values have met in a clip that is new.
    """

    def __init__(self, edits: Edits, videos: Collection[str], renamed: Mapping[str, str] | None = None) -> None:
        """`renamed` gives the content hash of videos that were recorded under an earlier release's `source_id`."""
        self._edits, self._renamed = edits.refresh(), dict(renamed or {})
        stored = read_records(edits.dataset, {*videos, *self._renamed})
        self.records = {self._renamed.get(video, video): Record() for video in videos}
        for video, record in stored.items():
            self.records.setdefault(self._renamed.get(video, video), Record()).add(record)
        self.layouts = read_layouts(edits, self.records.keys())
        clip_ids = {row["clip_id"] for layout in self.layouts.values() for row in layout.stored}
        clip_ids.update(*(layout.footages for layout in self.layouts.values()))
        self._now = ByClip(edits, clip_ids.union(*(record.clips for record in self.records.values())))
        self.fields: Fields = defaultdict(dict)
        self.conflicts: list[Conflict] = []
        self._gone: set[str] = set()
        self._judged: set[str] = set()

    def take_in(self) -> None:
        """Record what the videos' clips have now. No job has changed the clips since the choices last followed them."""
        for video, layout in self.layouts.items():
            record, values = self.records[video], self._now.in_layout(layout)
            take_in_cuts(record.chosen, layout)
            self._take_in(record, {clip: values[clip.clip_id] for clip in layout.clips()}, with_columns=True)

    def take_in_held(self) -> None:
        """Record what people have changed since the videos were held, by the ids that the clips had then."""
        for video, record in self.records.items():
            present = {clip: clip for clip in self.layouts[video].clips()}
            held = (PlacedClip(clip_id, span) for clip_id, span in record.clips.items())
            self._take_in(record, {present.get(clip, clip): self._now.of(clip.clip_id) for clip in held})

    def values(self, video: str) -> dict[str, dict[str, str]]:
        """Return what the video's clips have now, by clip id and field."""
        return self._now.in_layout(self.layouts[video])

    def recut(self, video: str, others: Iterable[Layout] = ()) -> Layout:
        """Trim, split and join the video's stored clips as was chosen. `others` lend the ids of their clips."""
        before, record = self.layouts[video], self.records[video]
        layout = with_chosen_cuts(before, record.chosen, list(others), partial(stored_times, self._edits.dataset))
        for clip_id in {*before.footages, *layout.footages, *record.clips}:
            self.set(FOOTAGE, clip_id, layout.footages.get(clip_id), self._edits.value(FOOTAGE, clip_id))
        return layout

    def give(self, video: str, layout: Layout, fixed: Fixed | None = None) -> None:
        """Give each clip of this layout what the rule says, and clear the ids that it does not have."""
        record, clips, now = self.records[video], layout.clips(), self._now.in_layout(layout)
        chosen, fixed = record.chosen, fixed or {}
        changed = [clip for clip in clips if record.clips.get(clip.clip_id) != clip.span]
        for clip in changed:
            if clip.clip_id not in record.clips and clip.stored[0]["clip_id"] == clip.clip_id:
                for name, own in self._now.of(clip.clip_id).items():  # an earlier release may have left some
                    chosen.take_in(name, {clip: own})
        for name in sorted(chosen.fields().union(*now.values(), (name for name, _ in fixed))):
            values = {clip: fixed.get((name, clip.clip_id), chosen.value(name, clip)) for clip in clips}
            if not name.startswith((TAG, SET, TRANSCRIPT)):
                met = (clip for clip in changed if len({values[clip], *chosen.candidates(name, clip)} - {None}) > 1)
                self.conflicts += [Conflict(name, clip.clip_id) for clip in met]
            chosen.take_in(name, values)
            for clip, value in values.items():
                self.set(name, clip.clip_id, value, now[clip.clip_id].get(name))
                if value is not None and name.startswith(OVERLAY):
                    self._measure_subject(clip)
        gone = record.clips.keys() - now.keys()
        for clip_id in gone:
            for name, value in self._now.of(clip_id).items():
                self.set(name, clip_id, None, value)
        self._gone |= gone
        self._judged |= gone.union(clip.clip_id for clip in changed)
        take_in_cuts(chosen, layout)
        record.clips = {clip.clip_id: clip.span for clip in clips}

    def replace_choices(self, video: str, choices: ByField) -> None:
        """Replace a video's own choices of some fields, with a note for the undo. Call `give` next."""
        own = self.records[video].chosen.choices
        before = {name: own.get(name, []) for name in choices}
        if before != choices:
            note = json.dumps(Note(video, before, choices))
            # The other clips get an empty value, so that the change counts them.
            for number, clip in enumerate(self.layouts[video].clips()):
                self.set(f"{VIDEO}{self._edits.last_number + 1}", clip.clip_id, "" if number else note, None)
            own.update(choices)

    def _measure_subject(self, clip: PlacedClip) -> None:
        for row in clip.stored:
            if not (self._edits.value(SUBJECT, row["clip_id"]) or row["clip_id"] in self.fields.get(SUBJECT, ())):
                self.set(SUBJECT, row["clip_id"], stored_subject(self._edits.dataset, row), None)

    def set(self, name: str, clip_id: str, value: str | None, before: str | None) -> None:
        """Note a value that has to be written, unless the clip id has it already."""
        if value != before:
            self.fields[name][clip_id] = value
            if name.startswith((DECISION, *CORRECTING)):
                self._judged.add(clip_id)

    def writes(self, action: str, undoes: int | None = None) -> Writes:
        """Return all that was collected."""
        after = self._edits.last_number
        for record in self.records.values():
            record.change = after + 1 if journal_values(self.fields) else after
        records: dict[str, str | None] = dict.fromkeys(self._renamed)
        records |= {video: record.as_json() for video, record in self.records.items()}
        return Writes(action, undoes, after, dict(self.fields), sorted(self._gone), sorted(self._judged), records)

    def _take_in(
        self, record: Record, values: Mapping[PlacedClip, Mapping[str, str]], with_columns: bool = False
    ) -> None:
        for name in record.chosen.fields().union(*values.values()):
            if name.startswith(DECISION) and name not in self._now.decisions:
                record.chosen.choices.pop(name, None)  # its choices went with it
            elif with_columns or not name.startswith(COLUMN):
                edited = (clip.clip_id for clip in values if self._edits.changed_in(name, clip.clip_id) > record.change)
                restated = {*edited, *record.restated.get(name, ())}
                record.chosen.take_in(name, {clip: its.get(name) for clip, its in values.items()}, restated)
        record.clips = {clip.clip_id: clip.span for clip in values}
        record.change, record.restated = self._edits.last_number, {}


# ----------------------------------------------------------------------------------------------------------------------

_TAKES_DROPPED = ", which takes in frames that were dropped"

ForVideos = Mapping[str, Callable[[VideoChoices], ByField]]
"""By video, a function from its choices to those that replace them in some fields."""


@contextmanager
def changing(dataset: Dataset) -> Iterator[Catalog]:
    """A `transaction` for whoever also queries the dataset. It gives the catalog, whose lock it holds."""
    catalog = open_catalog(dataset)
    with catalog.lock, transaction(dataset):
        yield catalog


def finish_change(dataset: Dataset) -> None:
    """Finish an interrupted change of choices, and let them follow the clips that an unfinished job has stored.

    Raises:
        DatasetError: that is needed, and the dataset cannot be written to.
    """
    held = read_held(dataset)
    is_behind = held is not None and held.command == JOB and held.tables != _digest(dataset)
    if not is_behind and not dataset.storage.exists(WRITES):
        return
    try:
        with changing(dataset) as catalog:
            finish_writes(catalog)
            if is_behind and read_held(dataset):
                tables = _digest(dataset)
                _follow(catalog, is_final=False)
                _mark(dataset, Held(JOB, tables))
    except PermissionError as error:
        way_out = "open it once with write permission"
        raise DatasetError(f"{dataset} has an unfinished change of its manual choices ({error}); {way_out}") from None


def correct(
    dataset: Dataset,
    action: str,
    values: Values,
    parents: Mapping[str, str],
    undoes: int | None = None,
    for_videos: ForVideos | None = None,
) -> Change | None:
    """Change the footage or the crop of some clips, as one change of the journal. Returns None if nothing changes.

    Args:
        values: for the journal.
        parents: for each clip that a person has cut out of one other clip, that one. It has the same choices.
    """
    with changing(dataset) as catalog:
        edits = catalog.edits.refresh()
        footages = {clip_id: value for (name, clip_id), value in values.items() if name == FOOTAGE}
        for_videos = for_videos or {}
        following = Following(edits, videos_of(edits, (clip_id for _, clip_id in values)).union(for_videos))
        following.take_in()
        for clip_id, value in footages.items():
            following.set(FOOTAGE, clip_id, value, edits.value(FOOTAGE, clip_id))
        for video, before in following.layouts.items():
            after = before.changed(footages)
            replaced = for_videos[video](following.records[video].chosen) if video in for_videos else {}
            following.replace_choices(video, replaced)
            retained = _retained(following, video, after, parents)
            fixed = {key: value for key, value in retained.items() if key[0] not in replaced} | dict(values)
            for conflict, is_dropped in _partly_dropped(following.records[video], after, fixed):
                if is_dropped:
                    following.conflicts.append(conflict)
                elif undoes is None and _TAKES_DROPPED not in action:
                    action += _TAKES_DROPPED
            following.give(video, after, {key: value for key, value in fixed.items() if key[0] != FOOTAGE})
        change = write(catalog, following.writes(action, undoes)) if following.fields else None
    conflicts = tuple(str(each) for each in dict.fromkeys(following.conflicts) if each.clip_id not in parents)
    return change and replace(change, conflicts=conflicts)


def choose_for_videos(
    dataset: Dataset,
    action: str,
    clip_ids: Collection[str],
    fields: Mapping[str, str | None],
    trims: Values | None = None,
) -> Change | None:
    """Give every clip that these clips' videos have, or will have, these values. `trims` join the same change."""
    with changing(dataset) as catalog:
        videos = videos_of(catalog.edits.refresh(), clip_ids)
        action += ", for the whole video" if len(videos) == 1 else f", for {len(videos)} whole videos"
        parents = {clip_id: clip_id for _, clip_id in trims or ()}
        for_videos = dict.fromkeys(videos, partial(on_all_frames, fields))
        return correct(dataset, action, trims or {}, parents, for_videos=for_videos)


def _partly_dropped(record: Record, after: Layout, fixed: Fixed) -> Iterator[tuple[Conflict, bool]]:
    """Yield the changed clips that have both dropped frames and others, each with whether it ends up dropped."""
    changed = [clip for clip in after.clips() if record.clips.get(clip.clip_id) != clip.span]
    for name in sorted(name for name in record.chosen.fields() if name.startswith(DECISION)):
        dropped = record.chosen.chosen(name, DROP)
        for clip in changed:
            value = record.chosen.value(name, clip)
            if value == DROP and without([clip.span], dropped):
                yield Conflict(name, clip.clip_id), fixed.get((name, clip.clip_id), value) == DROP


def _retained(following: Following, video: str, after: Layout, parents: Mapping[str, str]) -> Fixed:
    """Return the values that clips keep because the person who corrected them has seen them with these."""
    record, before = following.records[video], following.values(video)
    fields = record.chosen.fields() - {TRANSCRIPT}
    fixed: dict[tuple[str, str], str | None] = {}
    for clip in after.clips():
        if parents.get(clip.clip_id) in before:
            fixed |= {(name, clip.clip_id): before[parents[clip.clip_id]].get(name) for name in fields}
        elif (was := record.clips.get(clip.clip_id)) and clip.span.length > was.length:  # it takes in another clip
            own = [name for name in before[clip.clip_id] if name in fields and not name.startswith((DECISION, CONCEPT))]
            fixed |= {(name, clip.clip_id): before[clip.clip_id][name] for name in own}
    return fixed


def hold(
    dataset: Dataset,
    videos: Collection[str],
    files: Mapping[str, File] | None = None,
    command: str = JOB,
    prepare: Callable[[Following], None] = lambda _: None,
) -> None:
    """Record the choices of these videos, and of all that have a record, before their stored clips change.

    Args:
        files: for videos without a content hash, which file they are. The choices go to what is curated from it.
        prepare: may change the records before they take in what the clips have.
    """
    finish_change(dataset)  # follow the clips that this job has stored so far
    recorded = read_records(dataset).keys()
    if not videos and not recorded:
        return
    with changing(dataset) as catalog:
        # The clips of a video that is held already may have changed, and lack its choices so far.
        following = Following(catalog.edits, set(videos) - recorded if read_held(dataset) else {*videos, *recorded})
        prepare(following)
        following.take_in()
        records = read_records(dataset, files or ()) | following.records
        for video, file in (files or {}).items():
            records.get(video, Record()).file = file
        write_records(dataset, {video: each for video, each in records.items() if video in recorded or each.chosen})
        _mark(dataset, Held(command, _digest(dataset)))


def follow_held(dataset: Dataset) -> list[Conflict]:
    """Give the clips that a job has stored the choices about their frames. The caller has locked the tables."""
    held = read_held(dataset)
    if held is None or held.command != JOB:
        return []
    with changing(dataset) as catalog:
        conflicts = _follow(catalog, is_final=True)
        dataset.storage.remove(HELD)
    return conflicts


def _follow(catalog: Catalog, is_final: bool) -> list[Conflict]:
    dataset = catalog.dataset
    records = read_records(dataset)
    files = {each.file: video for video, each in records.items() if each.file}
    sources = dataset.sources([file.uri for file in files]).to_pylist() if files else []
    found = {File(row["source_uri"], row["size_bytes"]): video_id(row) for row in sources if row["status"] == "ok"}
    renamed = {video: found[file] for file, video in files.items() if found.get(file, video) != video}
    following = Following(catalog.edits, records, renamed)
    following.take_in_held()
    for video, layout in following.layouts.items():
        if layout.stored or is_final:  # else the job may be about to store the same clips again
            following.give(video, following.recut(video))
    for video in renamed.values():
        following.records[video].file = None
    write(catalog, following.writes(FOLLOWED))
    return following.conflicts


def _mark(dataset: Dataset, held: Held) -> None:
    dataset.storage.write(HELD, json.dumps(held._asdict()).encode())


def _digest(dataset: Dataset) -> str:
    return hashlib.sha256(repr(table_files(dataset)).encode()).hexdigest()[:16]

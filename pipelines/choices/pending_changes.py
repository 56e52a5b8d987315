"""The choices of some videos on their way from the clips that these had to the clips that they have."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import partial

from pipelines.catalog.rows.journal import CORRECTING, FOOTAGE, OVERLAY, SUBJECT, TAG, TRANSCRIPT, VIDEO, Edits
from pipelines.choices.by_clip import ByClip, Fields, journal_values
from pipelines.choices.footage.cuts import Layout, take_in_cuts, with_chosen_cuts
from pipelines.choices.footage.layouts import read_layouts, stored_subject, stored_times
from pipelines.choices.footage.record import Record, read_records
from pipelines.choices.footage.rule import COLUMN, DECISION, SET, Conflict, PlacedClip
from pipelines.choices.footage.whole_video import ByField, Note
from pipelines.choices.writes import Writes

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

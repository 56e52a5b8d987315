"""Any sequence of jobs, edits, merges, removals and kills delivers the frames, crops and captions that were decided.

The datasets `p` and `q` take different spans of video 0, and have one more video each. `all` is merged from them.
After each step, whatever counts as current has just those. A feature that changes a dataset belongs here as a rule.
"""

import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import deepcopy
from functools import partial
from itertools import count, pairwise

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, Phase
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

import clipmill
from curation.dataset.made_from import why_export_is_stale, why_stale
from curation.dataset.shard_listing import SPLITS
from curation.dataset.versions import Hold, Versions
from model.data.held import list_held
from model.data.shards import member_of, open_shard
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.sets import stored_sets
from pipelines.changes.join import join
from pipelines.changes.merging.merge import Options, merge
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.choices.by_clip import manual_choices
from pipelines.choices.review.marks import settle_mark
from pipelines.choices.writes import write_set
from pipelines.export.shards.named_versions import keep_version, release_version
from pipelines.export.shards.update import update, why_shards_differ
from pipelines.export.shards.write import export
from pipelines.search.examples import answers, set_answers
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for, preview
from pipelines.trainers.write import open_folder
from tests.examples import examples
from tests.pipelines.export.damage import HARMS, harm
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import files_with, killed
from tests.pipelines.many_files import table_sizes
from tests.pipelines.parts_in_place import parts_in_place
from tests.pipelines.together.found_overlays import expected_repair, marks_shown_in, repaired, store_overlays
from tests.pipelines.together.numbered_videos import CROPS, FPS, in_folder, in_shards, in_tars, shown, write_video
from tests.pipelines.together.oracle import Frames, Oracle

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

SPANS = {
    ("p", 0): [(0, 30), (0, 20), (10, 30)],
    ("q", 0): [(30, 60), (40, 60), (30, 50)],
    ("p", 1): [(0, 40), (10, 40), (0, 48), (20, 48)],
    ("q", 2): [(0, 40), (10, 50)],
}
SHORT = (53, 60)  # a second span of videos 1 and 2, which gives a clip only after `clips.min` is lowered
SIZES = {"one part": (1000, 8), "many parts": (3, 1)}  # rows per file, and files of a small table
IN_JOURNAL = ("caption", "crop", "tag", "answer", "overlay")
FIELDS = (*IN_JOURNAL, "choice", "set", "stars", "grade")
LISTED = "as listed"
KILLS = st.none() | st.integers(0, 30)


def stored_clips(video, start, end):
    pieces = -(-(end - start) // 20)
    edges = [start + (end - start) * number // pieces for number in range(pieces + 1)]
    return [Frames(video, *pair) for pair in pairwise(edges)]


def video_number(source_uri):
    """A merge appends `#` and an id to the second of two sources with one URI."""
    return int(source_uri.partition(".mp4")[0][-1])


def run_job(videos, root, name, folder, video, span, is_lowered=False):
    listed, spans = root / f"{name}-{video}.csv", [span, SHORT] if video else [span]
    lines = [f"{videos}/{video}.mp4,{start / FPS},{end / FPS},{LISTED}\n" for start, end in spans]
    listed.write_text("".join(["uri,start,end,caption\n", *lines]))
    keys = {"clips": {"min": "0.5 s" if is_lowered else "1 s", "max": "2 s"}}
    keys |= {"scores": {"text": "off", "motion": "off"}}
    keys |= {"shards": {"write": False}, "decision": {"rules": {"validation_split": {"fraction": "50%"}}}}
    curate(job(listed, root / folder, **keys), add=(root / folder).exists())


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("numbered")
    for video in range(3):
        write_video(folder / f"{video}.mp4", video)
    return folder


@clipmill.scorer(frames=clipmill.Frames(fps=1, short_side=16), timeout_s=None)
def brightness(frames):
    return float(frames.mean())


def asking(meanwhile):
    """A question that is answered with yes after somebody else has made a change."""

    def confirm(plan):
        meanwhile()
        return True

    return confirm


def in_another_thread(work):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work).result()


def in_version(folder):
    """The side, frames, crop and caption of each sample of a held version, as the trainer reads them."""
    for side in SPLITS:
        for name in list_held(f"{folder}/{side}"):
            url = f"{folder}/{side}/{name}"
            for row in open_shard(url).table.to_pylist():
                yield side, *shown(member_of(url, row, "media")), member_of(url, row, "txt").decode()


class Sequences(RuleBasedStateMachine):
    def __init__(self, videos, original, root):
        super().__init__()
        self.videos, self.root, self.numbers = videos, shutil.copytree(original, root), count(1)
        for path in root.glob("*/job.yaml"):
            path.write_text(path.read_text().replace(str(original), str(root)))
        self.folders = {name: name for name in ("p", "q", "all")}
        self.oracles = {"p": Oracle(), "q": Oracle(), "all": Oracle()}
        for name, video in list(SPANS)[:3]:
            self.oracles[name].sources.append(stored_clips(video, *SPANS[name, video][0]))
        self.oracles["all"].merge([self.oracles["p"], self.oracles["q"]])
        self.undos = {name: [] for name in self.oracles}
        self.pruned, self.lowered, self.scored = set(), set(), set()
        self.ids, self.sides, self.opened = {}, {}, {}
        self.with_overlays = {name: set() for name in self.oracles}  # stored clips
        self.held = {name: {} for name in self.oracles}  # the samples of each hold
        self.is_copied = self.has_moved = False

    def path(self, name):
        return self.root / self.folders[name]

    def usable(self):
        """After a move, the merged dataset and its parts may not find each other until the next merge."""
        return ["p", "q"] if self.has_moved else ["p", "q", "all"]

    def rows(self, name):
        """The dataset's clips, by their frames."""
        found = {}
        self.opened[name] = clipmill.open(self.path(name))  # as in a dashboard, what was read stays in memory
        for clip in self.opened[name]:
            video = video_number(clip.source_uri)
            found[Frames(video, clip.start_frame, clip.start_frame + clip["frames"])] = clip
            self.ids.setdefault(video, set()).add(clip.clip_id)
        return found

    def editable(self):
        pairs = ((name, clip) for name in self.usable() for clip in self.oracles[name].clips())
        return [(name, clip) for name, clip in pairs if clip.video not in self.pruned]

    def pick(self, data):
        name, clip = data.draw(st.sampled_from(self.editable()))
        return name, self.oracles[name], clip, self.rows(name)[clip], clipmill.open(self.path(name))

    def interrupted(self, work, kill):
        if kill is not None:
            killed(work, self.root, kill)
            self.opened.clear()

    def check(self, name):
        oracle, rows, dataset = self.oracles[name], self.rows(name), Dataset(self.path(name))
        assert sorted(rows) == oracle.clips()
        choices = dict(manual_choices(dataset))["default"]
        members = {clip_id for _, table in stored_sets(dataset) for clip_id in table["clip_id"].to_pylist()}
        examples_given = answers(Edits(dataset), "hero")
        for clip, row in rows.items():
            crop = next((key for key, sides in CROPS.items() if sides[0] == row.manual_left), None)
            found = {"caption": row["caption_edited"], "crop": crop, "tag": bool(row["manual_tags"]) or None}
            found |= {"choice": choices.get(row.clip_id), "set": row.clip_id in members or None}
            found |= {column: row.get(column) for column in ("stars", "grade")}
            found["answer"] = examples_given.get(row.clip_id)
            found["overlay"] = any(box["probability"] == 1 for box in row["overlay_boxes"] or ()) or None
            wanted = {field: oracle.value(field, clip) for field in FIELDS}
            assert found == wanted | {"overlay": wanted["overlay"] or None}, (name, clip)
            stored = [each for source in oracle.sources for each in source if set(each.each()) & set(clip.each())]
            if crop is None and not found["overlay"] and self.with_overlays[name].issuperset(stored):
                assert repaired(row) == expected_repair(clip, stored), (name, clip)

    @initialize(data=st.data())
    def decide_something(self, data):
        """Most sequences are short, and have nothing to lose without this."""
        self.edit(data, "caption")
        self.choose(data, "drop")
        self.find_overlays("p")
        self.hold_version(data.draw(st.sampled_from(["p", "all"])), data.draw(st.booleans()))
        for name in self.oracles:  # results that the following steps can make stale
            self.export_shards(name)
        self.export_folder(data.draw(st.sampled_from(list(self.oracles))))

    @precondition(editable)
    @rule(data=st.data(), field=st.sampled_from(["caption", "no caption", "tag", "crop", "answer"]))
    def edit(self, data, field):
        name, oracle, clip, row, clips = self.pick(data)
        field, value = field.removeprefix("no "), None if field == "no caption" else f"of video {clip.video}"
        before = oracle.value(field, clip)
        if field == "caption":
            value = value and f"{value}, number {next(self.numbers)}"
            clips.set_captions({row.clip_id: value})
        elif field == "tag":
            value, one = None if before else True, clips.where(f"clip_id={row.clip_id}")
            (one.tag if value else one.untag)("seen")
        elif field == "answer":
            value = data.draw(st.sampled_from([True, False, None]))
            set_answers(Edits(clips.dataset), "hero", {row.clip_id: value})
        else:
            value = data.draw(st.sampled_from([*CROPS, None]))
            clips.crop_clip(row.clip_id, CROPS.get(value, "auto"))
        if value != before:
            oracle.say(field, clip, value)
            self.undos[name].append(partial(oracle.say, field, clip, before))

    @precondition(editable)
    @rule(data=st.data(), choice=st.sampled_from(["keep", "drop", None]))
    def choose(self, data, choice):
        _, oracle, clip, row, clips = self.pick(data)
        getattr(clips.where(f"clip_id={row.clip_id}"), choice or "reset")()
        oracle.say("choice", clip, choice)

    def whole_videos(self):
        """The oracle cannot have two parts that speak of the same frames, so only `all` chooses for video 0."""
        return [(name, clip) for name, clip in self.editable() if clip.video or name == "all"]

    @precondition(whole_videos)
    @rule(data=st.data(), field=st.sampled_from(["choice", "tag", "crop", "overlay"]), undoes=st.booleans())
    def choose_for_video(self, data, field, undoes):
        self.say_of_video(*data.draw(st.sampled_from(self.whole_videos())), field, undoes)

    def say_of_video(self, name, clip, field, undoes=False):
        row, crop = self.rows(name)[clip], next(iter(CROPS))
        one = self.opened[name].where(f"clip_id={row.clip_id}")
        if field == "overlay" and row["overlay_boxes"] is None:
            return
        value, choose = {
            "choice": ("drop", partial(one.drop, whole_videos=True)),
            "tag": (True, partial(one.tag, "seen", whole_videos=True)),
            "crop": (crop, partial(one.crop_videos, CROPS[crop])),
            "overlay": (True, partial(one.mark_overlay, (0.9, 0, 1, 0.1), whole_videos=True)),
        }[field]
        changes = one.catalog.edits.refresh().last_number
        choose()
        if undoes and one.catalog.edits.refresh().last_number > changes:
            one.undo_edit()
        else:
            self.oracles[name].say(field, Frames(clip.video, 0, SHORT[1]), value)
            self.undos[name] = []
        self.check(name)

    @rule(name=st.sampled_from(["p", "q", "all"]), present=st.booleans(), undoes=st.booleans())
    def confirm_or_dismiss_a_mark(self, name, present, undoes):
        if name not in self.usable():
            return
        rows = [row for clip, row in self.rows(name).items() if (name, clip) in self.whole_videos()]
        dataset = Dataset(self.path(name))
        for mark in marks_shown_in(dataset, [row.clip_id for row in rows]):
            changed = [*mark.missed, *(mark.dismissed if present else mark.overlaid)]
            change = settle_mark(dataset, mark, present=present)
            if change and undoes:
                clipmill.open(self.path(name)).undo_edit()
            elif change:
                for row in changed:
                    self.oracles[name].say("overlay", Frames(video_number(row["source_uri"]), 0, SHORT[1]), present)
                self.undos[name] = []
        self.check(name)

    @precondition(editable)
    @rule(data=st.data())
    def save_set(self, data):
        name, oracle, clip, row, _ = self.pick(data)
        write_set(Dataset(self.path(name)), "found", [row.clip_id], [1.0])
        oracle.said = {key: choice for key, choice in oracle.said.items() if key[0] != "set"}
        for each in oracle.clips():
            oracle.say("set", each, each == clip or None)

    @precondition(editable)
    @rule(data=st.data())
    def join_column(self, data):
        name, oracle, clip, row, _ = self.pick(data)
        column, value = "grade" if name == "all" else "stars", next(self.numbers)
        assert not join(Dataset(self.path(name)), pa.table({"clip_id": [row.clip_id], column: [value]})).unknown
        oracle.say(column, clip, value)

    def corrected(self, name, old, new, has_parent):
        oracle = self.oracles[name]

        def retained(before, after, is_cut_out):
            values = {field: oracle.value(field, before[0]) for field in FIELDS}
            if is_cut_out:
                return {(field, clip): value for field, value in values.items() for clip in after}
            if len(after) > len(before):
                return {}
            return {(key, after[0]): own for key, own in values.items() if own is not None and key != "choice"}

        earlier = {(field, clip): oracle.value(field, clip) for field in IN_JOURNAL for clip in old}
        oracle.correct(old, new, retained(old, new, has_parent))
        later = {(field, clip): oracle.value(field, new[0]) if clip == old[0] else None for field, clip in earlier}
        restored = {key: value for key, value in earlier.items() if value != later[key]}
        self.undos[name].append(lambda: oracle.correct(new, old, retained(new, old, len(old) == len(new)) | restored))
        self.check(name)

    @precondition(editable)
    @rule(data=st.data())
    def trim(self, data):
        name, oracle, clip, row, clips = self.pick(data)
        origin = clip.start - (row.delivery.span.start if row.delivery.span else 0)
        others = [each for each in oracle.clips() if each.video == clip.video]
        lowest = max([origin, *(each.end for each in others if each.end <= clip.start)])
        highest = min([origin + row.delivery.stored.frames, *(each.start for each in others if each.start >= clip.end)])
        start = data.draw(st.integers(lowest, highest - 1))
        new = Frames(clip.video, start, data.draw(st.integers(start + 1, highest)))
        if new != clip:
            clips.trim_clip(row.clip_id, (new.start - origin) / FPS, (new.end - origin) / FPS)
            self.corrected(name, [clip], [new], has_parent=True)

    @precondition(editable)
    @rule(data=st.data(), kill=st.none() | st.integers(0, 8))
    def split(self, data, kill):
        self.split_clip(data, *data.draw(st.sampled_from(self.editable())), kill)

    def split_clip(self, data, name, clip, kill=None):
        oracle, row = self.oracles[name], self.rows(name)[clip]
        seams = [each.start for stored in oracle.sources for each in stored if each.each()[0] in clip.each()]
        starts = {clip.start, clip.start + (row["clean_start_frame"] or 0)}
        places = [at for at in range(clip.start + 2, clip.end - 1) if at - 1 not in starts]  # no part has one frame
        if not places:
            return
        at = data.draw(st.sampled_from([each for each in seams if each in places] * 10 + places))
        seconds = (at - clip.start + (row.delivery.span.start if row.delivery.span else 0)) / FPS

        def work():
            clipmill.open(self.path(name)).split_clip(row.clip_id, seconds)

        self.interrupted(work, kill)
        if clip in self.rows(name):
            work()
        self.corrected(name, [clip], [clip._replace(end=at), clip._replace(start=at)], has_parent=at not in seams)

    def neighbours(self):
        for (name, early), (other, late) in pairwise(self.editable()):
            for stored in self.oracles[name].sources if name == other else ():
                places = [
                    [number for number, each in enumerate(stored) if frame in each.each()]
                    for frame in (early.each()[-1], late.each()[0])
                ]
                if all(places) and places[1][0] - places[0][0] <= 1:
                    yield name, early, late

    @precondition(lambda self: any(self.neighbours()))
    @rule(data=st.data())
    def join_clips(self, data):
        name, early, late = data.draw(st.sampled_from(list(self.neighbours())))
        rows = self.rows(name)
        clipmill.open(self.path(name)).join_clips(rows[early].clip_id, rows[late].clip_id)
        self.corrected(name, [early, late], [early._replace(end=late.end)], has_parent=False)

    @precondition(lambda self: any(map(self.undos.get, self.usable())))
    @rule(data=st.data())
    def undo(self, data):
        name = data.draw(st.sampled_from([name for name in self.usable() if self.undos[name]]))
        clipmill.open(self.path(name)).undo_edit()
        self.undos[name].pop()()
        self.check(name)

    @rule(data=st.data(), source=st.sampled_from(list(SPANS)), kill=KILLS)
    def add_or_take_other_spans(self, data, source, kill):
        (name, video), span = source, data.draw(st.sampled_from(SPANS[source]))
        oracle = self.oracles[name]
        if video in self.pruned:
            return
        work = partial(run_job, self.videos, self.root, name, self.folders[name], video, span, name in self.lowered)
        self.interrupted(work, kill)
        for clip, row in self.rows(name).items() if kill is not None else ():
            assert row["caption_edited"] == oracle.value("caption", clip), "a killed job shows no clip without it"
        work()
        if stored_clips(video, *span) not in oracle.sources:
            self.with_overlays[name] = {each for each in self.with_overlays[name] if each.video != video}
        oracle.sources = [*(each for each in oracle.sources if each[0].video != video), stored_clips(video, *span)]
        self.cut_anew(name)

    @rule(name=st.sampled_from(["p", "q"]), kill=KILLS)
    def add_short_shots(self, name, kill):
        keys = {"clips": {"min": "0.5 s"}, "scorers": [brightness] if name in self.scored else []}
        work = partial(clipmill.curate, [], self.path(name), add=True, progress=False, **keys)
        self.interrupted(work, kill)
        work()
        self.lowered.add(name)
        self.cut_anew(name)

    def cut_anew(self, name):
        sources = self.oracles[name].sources
        for video in {stored[0].video for stored in sources} - {0} if name in self.lowered else ():
            if [Frames(video, *SHORT)] not in sources:
                sources.append([Frames(video, *SHORT)])
        self.undos[name] = []
        self.check(name)

    @rule(kill=KILLS, copy=st.booleans())
    def merge(self, kill, copy=False):
        self.is_copied |= copy
        work = partial(merge, [str(self.path("p")), str(self.path("q"))], str(self.path("all")), Options(copy=copy))
        with parts_in_place():
            self.interrupted(work, kill)
            work()
        self.oracles["all"].merge(deepcopy([self.oracles["p"], self.oracles["q"]]))
        self.undos["all"], self.has_moved = [], False
        self.with_overlays["all"] = self.with_overlays["p"] | self.with_overlays["q"]
        self.check("all")

    @rule(name=st.sampled_from(["p", "q", "all"]), merges=st.booleans())
    def move(self, name, merges):
        moved = self.path(name).rename(self.root / f"{name}-moved-{next(self.numbers)}")
        self.folders[name] = moved.name
        self.has_moved = True
        if merges:
            self.merge(None)

    @rule(name=st.sampled_from(["p", "q"]))
    def find_overlays(self, name):
        store_overlays(Dataset(self.path(name)))
        self.with_overlays[name] = {each for stored in self.oracles[name].sources for each in stored}
        self.check(name)

    @rule(name=st.sampled_from(["p", "q", "all"]))
    def score(self, name):
        if name in self.usable() and self.oracles[name].clips():
            clipmill.score(self.path(name), scorers=[brightness], progress=False)
            self.scored.add(name)
            self.check(name)

    @precondition(lambda self: not self.has_moved)
    @rule(data=st.data(), is_interleaved=st.booleans())
    def prune(self, data, is_interleaved):
        name = data.draw(st.sampled_from(["p", "q", "all"] if self.is_copied else ["p", "q"]))
        if name == "all":  # the oracle has no pruned clips, so no part's choice may arrive afterwards and keep one
            self.merge(None)

        def meanwhile():
            in_time = [(where, clip) for where, clip in self.editable() if name != "all" or where == "all"]
            dropped = [(where, clip) for where, clip in in_time if self.oracles[where].value("choice", clip) == "drop"]
            if is_interleaved and dropped:
                where, clip = data.draw(st.sampled_from(dropped))
                clip_id = self.rows(where)[clip].clip_id
                in_another_thread(lambda: clipmill.open(self.path(where)).where(f"clip_id={clip_id}").keep())
                self.oracles[where].say("choice", clip, "keep")

        if self.expected(name) and prune_clips(self.path(name), ["default"], False, asking(meanwhile), print).clips:
            stored = Dataset(self.path(name)).clips(["source_uri", "media_file"]).to_pylist()
            self.pruned |= {video_number(row["source_uri"]) for row in stored if row["media_file"] == "pruned"}
            self.undos = {name: [] for name in self.oracles}

    @precondition(lambda self: len(self.editable()) > 8)
    @rule(data=st.data(), kill=KILLS)
    def remove(self, data, kill):
        name, _, clip, _, _ = self.pick(data)
        for each in self.oracles:
            self.rows(each)
        video = f"{self.videos}/{clip.video}.mp4"
        work = partial(clipmill.remove, self.path(name), video)

        def meanwhile():
            self.split_clip(data, name, clip)
            self.export_shards(name)

        try:
            self.interrupted(work, kill)
            if kill is None:
                remove_videos(self.path(name), [video], False, asking(meanwhile), print)
            else:
                work()
        except clipmill.DatasetError as error:  # the merged dataset cannot copy clips out of a part that has moved
            if not self.has_moved or "nothing was removed" not in str(error):
                raise
            self.merge(None)
            work()
        for each in self.usable():
            oracle = self.oracles[each]
            has_it = any(stored[0].video == clip.video for stored in oracle.sources)
            if each in (name, "all") or (name == "all" and has_it):
                oracle.removed.add(clip.video)
                self.undos[each] = []
            self.check(each)
            self.check_versions(each)

    def expected(self, name):
        oracle = self.oracles[name]
        kept = [clip for clip in oracle.clips() if oracle.value("choice", clip) != "drop"]
        return [(clip.each(), oracle.value("crop", clip), oracle.value("caption", clip) or LISTED) for clip in kept]

    @rule(name=st.sampled_from(["p", "q", "all"]))
    def export_shards(self, name):
        if name not in self.usable():
            return
        samples = list(in_shards(self.path(name)))
        assert sorted((sample[1:4] for sample in samples), key=lambda each: each[0]) == self.expected(name)
        for side, frames, *_ in samples:
            assert self.sides.setdefault(frames[0][0], side) == side, "a video is on one side, everywhere and always"
        self.check_versions(name)

    def delivered(self, name):
        samples = in_tars(self.path(name) / "shards/default")
        return sorted((sample[1:4] for sample in samples), key=lambda each: each[0])

    @rule(name=st.sampled_from(["p", "q", "all"]))
    def start_a_run(self, name):
        if name in self.usable() and (self.path(name) / "shards/default").exists():
            update(Dataset(self.path(name)), "default")
            assert not why_export_is_stale(self.versions(name))
            assert self.delivered(name) == self.expected(name)
            self.check_versions(name)

    @invariant()
    def nothing_stale_counts_as_current(self):
        for name in self.usable():
            dataset, expected = Dataset(self.path(name)), self.expected(name)
            if not why_shards_differ(dataset, "default"):
                assert self.delivered(name) == expected
            for side in SPLITS:
                folder, kept = self.root / f"export-{name}-{side}", clipmill.open(self.path(name), "default")
                if folder.exists() and len(kept.split(side)):
                    now = preview(dataset, Order("folder", split=side), folder).made_from
                    if not why_stale(open_folder(folder, TRAINERS["folder"], None).made_from, now):
                        found = list(in_folder(folder))
                        assert len(found) == len(kept.split(side))
                        assert all(each in expected for each in found)

    def versions(self, name):
        return Versions(Dataset(self.path(name)).storage, "default")

    @rule(name=st.sampled_from(["p", "q", "all"]), by_name=st.booleans())
    def hold_version(self, name, by_name):
        if name not in self.usable():
            return
        samples, versions = [sample[:4] for sample in in_shards(self.path(name))], self.versions(name)
        if by_name:
            hold = keep_version(versions, f"kept-{next(self.numbers)}")
        else:
            hold = versions.take(Hold(f"run-{next(self.numbers)}", versions.newest(), "run"))
        self.held[name][hold] = samples

    @precondition(lambda self: sum(map(len, self.held.values())) > 1)
    @rule(data=st.data())
    def release_version(self, data):
        name = data.draw(st.sampled_from([name for name, holds in self.held.items() if holds]))
        hold = next(iter(self.held[name]))
        release_version(self.versions(name), hold.name)
        del self.held[name][hold]
        assert self.held[name] or not list(self.path(name).glob("versions/**/*.tar"))

    @rule(data=st.data(), name=st.sampled_from(["p", "q", "all"]), kind=st.sampled_from(HARMS))
    def harm_a_shard(self, data, name, kind):
        if name not in self.usable():
            return
        self.export_shards(name)
        tars = sorted(self.path(name).glob("shards/**/*.tar")) + sorted(self.path(name).glob("versions/**/*.tar"))
        if tars:
            self.repair(name, data.draw(st.sampled_from(tars)), kind)

    def repair(self, name, tar, kind):
        """Whatever `--keep` accepts is whole. After `--verify`, every version is whole, or is named in a warning."""
        samples, versions = [sample[:4] for sample in in_shards(self.path(name))], self.versions(name)
        harm(tar, kind)
        with suppress(clipmill.DatasetError):
            hold = keep_version(versions, f"kept-{next(self.numbers)}")
            assert [sample[:4] for sample in in_tars(self.path(name) / versions.folder(hold.name))] == samples
            self.held[name][hold] = samples
        warnings = " ".join(export(str(self.path(name)), "default", verify=True).get("warnings", ()))
        for hold in list(self.held[name]):
            if f"/{hold.name} has lost" in warnings:
                release_version(versions, hold.name)
                del self.held[name][hold]
        self.export_shards(name)

    def check_versions(self, name):
        """A held version loses removed videos, and nothing else changes it."""
        for hold, samples in self.held[name].items():
            folder = self.path(name) / "versions/default" / hold.name
            wanted = [sample for sample in samples if sample[1][0][0] not in self.oracles[name].removed]
            assert list(in_version(folder)) == wanted
            assert hold.kind == "run" or [sample[:4] for sample in in_tars(folder)] == wanted

    @rule(name=st.sampled_from(["p", "q", "all"]))
    def export_folder(self, name):
        if name not in self.usable():
            return
        found = []
        for side in ("train", "validation"):
            folder, clips = self.root / f"export-{name}-{side}", clipmill.open(self.path(name)).decision()
            if len(clips.split(side)):
                export_for(clips.dataset, Order("folder", split=side), folder)
                found += in_folder(folder)
                self.check_nothing_is_left(name, folder)
        assert sorted(found, key=lambda each: each[0]) == self.expected(name)

    def check_nothing_is_left(self, name, folder):
        for video in self.oracles[name].removed:
            traces = [f"of video {video}", f"/{video}.mp4", *self.ids.get(video, ())]
            assert files_with(folder, [each.encode() for each in traces]) <= {"removed.jsonl"}

    def teardown(self):
        if sys.exc_info()[0] is not None:  # the first failure says more
            return
        self.opened.clear()
        if self.has_moved:
            self.merge(None)
        for name in self.oracles:
            self.check(name)
            self.start_a_run(name)
            self.export_shards(name)
            if name == "all" or any(self.root.glob(f"export-{name}-*")):
                self.export_folder(name)
            self.check_nothing_is_left(name, self.path(name))
        shutil.rmtree(self.root)


def first_datasets(videos, original):
    original.mkdir()
    for name, video in list(SPANS)[:3]:
        run_job(videos, original, name, name, video, SPANS[name, video][0])
    merge([f"{original}/p", f"{original}/q"], f"{original}/all", Options())
    return original


@pytest.mark.long
def test_choices_about_a_video_reach_its_later_clips_and_a_merge_and_go_with_its_removal(videos, tmp_path):
    with in_process():
        steps = Sequences(videos, first_datasets(videos, tmp_path / "original"), tmp_path / "copy")
        steps.find_overlays("p")
        for field in ("choice", "tag", "crop", "overlay"):
            steps.say_of_video("p", Frames(1, 0, 20), field)
        steps.add_short_shots("p", None)
        steps.merge(None)
        assert steps.rows("all")[Frames(1, *SHORT)]["manual_tags"] == ["seen"]
        clipmill.remove(steps.path("p"), videos / "1.mp4")
        for name in ("p", "all"):
            steps.oracles[name].removed.add(1)
            steps.check_nothing_is_left(name, steps.path(name))


@pytest.mark.long
def test_a_confirmed_mark_reaches_later_clips_and_a_merge_where_it_can_be_dismissed(videos, tmp_path):
    with in_process():
        steps = Sequences(videos, first_datasets(videos, tmp_path / "original"), tmp_path / "copy")
        steps.find_overlays("p")
        steps.confirm_or_dismiss_a_mark("p", present=True, undoes=False)
        steps.add_short_shots("p", None)
        steps.merge(None)
        assert steps.oracles["all"].value("overlay", Frames(1, *SHORT))
        steps.confirm_or_dismiss_a_mark("all", present=False, undoes=False)
        steps.merge(None)
        assert steps.oracles["all"].value("overlay", Frames(1, *SHORT)) is False
        steps.check("p")


@pytest.mark.long
def test_a_clip_that_a_part_keeps_after_the_copy_was_pruned_is_reported_and_a_new_merge_has_it(videos, tmp_path):
    with in_process():
        steps = Sequences(videos, first_datasets(videos, tmp_path / "original"), tmp_path / "copy")
        clip = Frames(1, 0, 20)
        clip_id = steps.rows("p")[clip].clip_id
        clipmill.open(steps.path("p")).where(f"clip_id={clip_id}").drop()
        steps.oracles["p"].say("choice", clip, "drop")
        steps.merge(None, copy=True)
        assert clipmill.prune(steps.path("all"), ["default"]).clips == 1

        clipmill.open(steps.path("p")).where(f"clip_id={clip_id}").keep()
        steps.oracles["p"].say("choice", clip, "keep")
        steps.merge(None)
        assert export(str(steps.path("all")), "default")["errors"] == 1
        files = steps.path("all").glob("shards/default/*/errors.parquet")
        errors = [row for file in files for row in pq.read_table(file).to_pylist()]
        assert [(row["clip_id"], row["reason"]) for row in errors] == [(clip_id, "media_missing")]

        steps.folders["all"] = "new"
        steps.merge(None)
        steps.export_shards("all")


@pytest.mark.long
def test_held_versions_outlast_a_prune_a_merge_and_a_move_but_not_a_removal(videos, tmp_path):
    with in_process():
        steps = Sequences(videos, first_datasets(videos, tmp_path / "original"), tmp_path / "copy")
        steps.hold_version("p", by_name=True)
        steps.hold_version("all", by_name=False)
        for name, kind in zip(("p", "p", "all"), HARMS, strict=True):
            steps.repair(name, min(steps.path(name).glob("shards/**/*.tar")), kind)
        assert all(steps.held[name] for name in ("p", "all")), "the export could write each of these shards again"
        steps.say_of_video("p", Frames(1, 0, 20), "choice")
        steps.move("all", merges=True)
        assert prune_clips(steps.path("p"), ["default"], False, lambda plan: True, print).clips
        for name in ("p", "all"):
            steps.export_shards(name)
        clipmill.remove(steps.path("p"), videos / "1.mp4")
        for name in ("p", "all"):
            steps.oracles[name].removed.add(1)
            steps.check_versions(name)
            steps.check_nothing_is_left(name, steps.path(name))


@pytest.mark.long
@pytest.mark.hypothesis
@pytest.mark.timeout(4 * 3600 if os.environ.get("HYPOTHESIS_PROFILE") == "long" else 1200)
@pytest.mark.parametrize("size", SIZES)
def test_what_was_decided_stays_decided(videos, tmp_path, size):
    with in_process(), table_sizes(*SIZES[size]):
        original, numbers = first_datasets(videos, tmp_path / "original"), count()
        # A step takes about a second, so shrinking would take hours.
        few = examples(5, stateful_step_count=20, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
        run_state_machine_as_test(lambda: Sequences(videos, original, tmp_path / str(next(numbers))), settings=few)

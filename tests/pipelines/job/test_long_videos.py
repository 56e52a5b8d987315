"""A long video is split into ranges. Its dataset is the same on any number of workers, and after any interruption."""

import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import av
import numpy as np
import pyarrow as pa
import pytest

from curation.cuts.cut import Cut
from curation.cuts.ranges import Range, joined, split, tapered
from curation.dataset.steps import FOLDER
from curation.source import _shots as source_shots
from curation.source import _stage as source_stage
from curation.storage.storage import Storage
from curation.video import frames as video_frames
from curation.video.probe import probe
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed, Refused
from pipelines.job.execution import work
from pipelines.job.execution.executor import Event
from pipelines.job.execution.workplace import Workplace
from pipelines.job.status.live import Progress
from pipelines.spec import Spec
from tests.curation.clips import test_clips_telecined as telecine
from tests.media import Join, Shot, make_film
from tests.pipelines.conftest import Cluster
from tests.pipelines.job.fragile import FragileActor
from tests.pipelines.job.in_process import InProcess, in_process
from tests.pipelines.job.jobs import content, end_before_decision, job, seconds_close

LENGTH = 240
EDGES = [240, 480, 720]
# A cut at the first edge, a fade across the second, a flash at the third.
SHOTS = [
    Shot("bikes.1", 240, "pan", speed=0.2),
    Shot("bunny", 250, "zoom_in", speed=0.2),
    Shot("carphone", 350, "pan", speed=0.2, flashes=(230,)),
    Shot("bikes.3", 120, "pan", speed=0.2),
]
JOINS = [Join(), Join("fade_black", 20), Join()]
DONE = np.cumsum([0, 1, 1, 1, 1, 2, 2, 2, 2]) / 12  # after so many steps


def make(path: Path, shots: list[Shot] = SHOTS, joins: list[Join] = JOINS, **options: Any) -> Path:
    return make_film(path, shots, joins, **({"gop": 48, "scenecut": False, "size": (128, 72)} | options)).path


def spec_of(video: Path | str, out: Path | str, **changes: Any) -> Spec:
    return job(video, out, **({"clips": {"min": "1 s", "max": "8 s"}, "shards": {"write": False}} | changes))


class Workers:
    """An executor of several workers in this process. The item that came last is run first."""

    def __init__(self, number: int, deadly: Callable[[str], bool] = lambda item: False) -> None:
        self.capacity, self.items, self._deadly = number, list[str](), deadly

    def start(self, spec: Spec, chosen: Any) -> Workers:
        self._free, self._busy = [InProcess().start(spec, chosen) for _ in range(self.capacity)], list[InProcess]()
        return self

    def expect(self, items: int) -> None:
        pass

    def has_room(self) -> bool:
        return bool(self._free)

    def submit(self, item: str, block: pa.Table) -> None:
        self.items.append(item)
        self._busy.append(self._free.pop(0))
        self._busy[-1].deadly = self._deadly
        self._busy[-1].submit(item, block)

    def wait(self) -> Iterator[Event]:
        while self._busy:
            self._free.append(self._busy.pop())
            yield from self._free[-1].wait()

    def close(self) -> None:
        pass


def set_length(patch: pytest.MonkeyPatch, length: int = LENGTH) -> None:
    original = Spec.source_settings
    patch.setattr(Spec, "source_settings", lambda *arguments: replace(original(*arguments), range_frames=length))


def run(spec: Spec, workers: Workers | int, length: int = LENGTH, **options: Any) -> Dataset:
    chosen = Workers(workers) if isinstance(workers, int) else workers
    with in_process(), pytest.MonkeyPatch.context() as patch:
        set_length(patch, length)
        end_before_decision(patch)  # decision and report take as long as all else
        patch.setattr(Workplace, "_executor", lambda _, what, *__: chosen.start(spec, what))
        return curate(spec, **options)


def interrupted(spec: Spec, workers: int, steps: int) -> None:
    def stop(progress: Progress) -> None:
        if progress.stage == "curating" and progress.bytes_done > (DONE[steps] - 0.01) * progress.bytes:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(spec, workers, show=stop)


def stored(dataset: Dataset) -> dict[str, Any]:
    assert not dataset.storage.exists(FOLDER)
    return {name: each for name, each in content(dataset).items() if not name.startswith("decisions")}


def spans(dataset: Dataset) -> list[tuple[int, int]]:
    return [(row["start_frame"], row["start_frame"] + row["frames"]) for row in dataset.clips().to_pylist()]


def on_one_and_three(video: Path, folder: Path, **changes: Any) -> Dataset:
    """The dataset, which must be the same either way."""
    workers = Workers(3)
    one, three = run(spec_of(video, folder / "1", **changes), 1), run(spec_of(video, folder / "3", **changes), workers)
    assert sum("(cuts-" in item for item in workers.items) > 1
    assert stored(one) == stored(three)
    assert seconds_close(one.sources())
    return one


@pytest.fixture(scope="module")
def video(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make(tmp_path_factory.mktemp("long") / "a.mp4", audio_s=38.4)


@pytest.fixture(scope="module")
def whole(video: Path) -> Dataset:
    """Of the video when it is not split."""
    return run(spec_of(video, video.parent / "whole"), 1, length=10_000)


@pytest.fixture
def steps_run(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Of each step, `cuts` or `clips`."""
    names: list[str] = []
    for owner, method, name in ((source_shots._Shots, "search", "cuts"), (source_stage, "_segments", "clips")):
        original = getattr(owner, method)
        monkeypatch.setattr(owner, method, lambda *a, f=original, name=name, **k: names.append(name) or f(*a, **k))
    return names


@pytest.fixture
def decoded(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The numbers of the frames that were decoded for cuts and scores."""
    numbers, decode = list[int](), video_frames.decode

    def counted(*arguments: Any, **options: Any) -> Iterator[Any]:
        for number, frame in decode(*arguments, **options):
            numbers.append(number)
            yield number, frame

    monkeypatch.setattr(video_frames, "decode", counted)
    return numbers


@pytest.mark.long
def test_ranges_depend_on_keyframes_and_on_what_is_wanted(video: Path, tmp_path: Path) -> None:
    info = probe(video)
    assert [each.first for each in split(info, [(0, 960)], LENGTH)] == [0, *EDGES]
    assert split(info, [(0, 960)], 481) == split(info, [(100, 300), (700, 900)], LENGTH) == [Range(0, 960)]
    assert split(probe(make(tmp_path / "a.mp4", gop=None)), [(0, 960)], LENGTH) == [Range(0, 960)]


def test_the_last_ranges_are_cut_into_clips_in_smaller_pieces() -> None:
    ranges = [Range(0, 2400), Range(2400, 4800), Range(4800, 7201)]
    assert [each.stop for each in tapered(ranges)] == [2400, 3600, 4800, 5400, 6000, 6600, 7201]
    assert tapered(ranges[:1]) == ranges[:1]


@pytest.mark.long
def test_pieces_give_the_dataset_of_the_whole(
    video: Path, whole: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steps_run: list[str]
) -> None:
    monkeypatch.setattr("curation.cuts.ranges._SHORTEST_PIECE", 60)
    assert stored(on_one_and_three(video, tmp_path)) == stored(whole)
    assert steps_run.count("clips") == 2 * 8


def test_a_cut_that_two_ranges_see_a_little_differently_counts_once() -> None:
    def cut(start: int, end: int, confidence: float = 0.9) -> Cut:
        return Cut(end, end / 25, "hard" if start == end else "gradual", start, end, confidence, 25, confidence)

    before, after = cut(101, 101, 0.8), cut(99, 99)
    assert Range(0, 100).owns(before)
    assert Range(100, 200).owns(after)
    assert joined([[cut(9, 9), before], [after, cut(190, 205)], [cut(195, 230)]]) == [cut(9, 9), after, cut(190, 230)]


def test_a_cut_a_fade_and_a_flash_are_at_the_edges(whole: Dataset) -> None:
    assert whole.sources().select(["hard_cuts", "gradual_cuts"]).to_pylist() == [{"hard_cuts": 2, "gradual_cuts": 1}]
    assert [edge for edge in EDGES if any(start < edge < end for start, end in spans(whole))] == [720]
    assert all(whole.clips()["has_audio"].to_pylist())
    assert seconds_close(whole.sources())


@pytest.mark.long
@pytest.mark.parametrize("number", [1, 3])
def test_ranges_give_the_dataset_of_the_whole_show_progress_and_decode_only_overlaps_twice(
    video: Path, whole: Dataset, tmp_path: Path, decoded: list[int], number: int
) -> None:
    workers, seen = Workers(number), list[tuple[int, int]]()
    dataset = run(spec_of(video, tmp_path / "out"), workers, show=lambda now: seen.append((now.bytes_done, now.clips)))
    assert stored(dataset) == stored(whole)
    assert number == 1 or sum("(cuts-" in item for item in workers.items) > 1
    assert len(decoded) == 960 + len(EDGES) * 2 * 192
    done = [each for each, _ in seen]
    assert done == sorted(done)
    assert np.unique(done) / video.stat().st_size == pytest.approx(DONE, abs=0.01)
    assert seen[-1][1] == whole.clips().num_rows


@pytest.mark.long
def test_a_video_too_long_for_memory_gives_the_same_dataset(
    video: Path, whole: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source_shots, "_KEPT_FRAMES", 300)
    assert stored(run(spec_of(video, tmp_path / "out"), 1)) == stored(whole)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("open.mp4", {"open_gop": True, "bframes": 3}),
        ("variable.mkv", {"vfr": True, "rate": 50, "audio_s": 30}),
        ("cannot-seek.ts", {"audio_s": 38.4}),
        ("one-shot.mp4", {"shots": [Shot("bunny", 960, "pan", speed=0.05)], "joins": []}),
    ],
)
def test_awkward_videos_give_the_dataset_of_the_whole(tmp_path: Path, name: str, options: dict[str, Any]) -> None:
    path = make(tmp_path / name, **options)
    shared = run(spec_of(path, tmp_path / "shared"), workers := Workers(3))
    assert len(workers.items) == 8 + 3
    assert stored(shared) == stored(run(spec_of(path, tmp_path / "whole"), 1, 10_000))


@pytest.mark.long
def test_clips_are_the_same_after_a_seek(
    video: Path, whole: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    matroska = make(tmp_path / "a.mkv", audio_s=38.4)
    expected = stored(run(spec_of(matroska, tmp_path / "read"), 1))
    monkeypatch.setattr("curation.clips.cut._SEEK_OVER_FRAMES", 0)
    assert stored(run(spec_of(matroska, tmp_path / "mkv"), 1)) == expected
    assert stored(run(spec_of(video, tmp_path / "mp4"), 1)) == stored(whole)


@pytest.mark.long
@pytest.mark.parametrize(("first", "stop"), [pytest.param(470, 476, marks=pytest.mark.long), (48, 912)])
def test_damage_costs_only_its_clips(video: Path, whole: Dataset, tmp_path: Path, first: int, stop: int) -> None:
    """At an edge, and all over two ranges with their context."""
    data = bytearray(video.read_bytes())
    with av.open(str(video)) as container:
        for packet in list(container.demux(video=0))[first:stop]:
            header = 5 * packet.is_keyframe  # else it is no keyframe any more
            data[packet.pos + header : packet.pos + packet.size] = bytes(packet.size - header)
    (path := tmp_path / "damaged.mp4").write_bytes(data)
    dataset = on_one_and_three(path, tmp_path, clips={"min": "0.5 s", "max": "1 s"})
    assert dataset.sources()["lost_error_s"][0].as_py() > 0
    assert spans(dataset)[0][0] == 0
    assert spans(dataset)[-1][1] == 960
    assert not any(start < stop - 3 and first + 3 < end for start, end in spans(dataset))


@pytest.mark.long
def test_spans_keep_their_captions_across_ranges(video: Path, tmp_path: Path) -> None:
    listing = tmp_path / "list.csv"
    listing.write_text(f"path,start,end,caption\n{video},1,17,one\n{video},12,22,two\n{video},27,38,three\n")
    dataset = on_one_and_three(listing, tmp_path)
    expected = run(spec_of(listing, tmp_path / "whole"), 1, 10_000)
    columns = ["clip_id", "shot", "caption_source"]
    assert dataset.clips().select(columns).sort_by("clip_id") == expected.clips().select(columns).sort_by("clip_id")
    assert set(dataset.clips()["caption_source"].to_pylist()) == {"one", "two", "three"}


@pytest.mark.long
def test_another_detector_works_in_ranges_too(video: Path, tmp_path: Path) -> None:
    assert {0, 240, 840} <= {start for start, _ in spans(on_one_and_three(video, tmp_path, cuts={"detector": "paper"}))}


@pytest.mark.long
@pytest.mark.parametrize("flagged", [True, pytest.param(False, marks=pytest.mark.long)])
def test_telecine_is_judged_once_for_the_whole_video(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flagged: bool
) -> None:
    monkeypatch.setattr("curation.cuts.ranges.CONTEXT_FRAMES", 24)
    monkeypatch.setattr(f"{__name__}.run", lambda spec, workers, original=run: original(spec, workers, 60))
    frames, path = telecine._telecined(telecine._pictures(telecine._SHOTS)), tmp_path / "a.mp4"
    if flagged:
        telecine._store(path, frames)
    else:
        with av.open(str(path), "w") as out:
            stream = out.add_stream("libx264", rate=telecine._VIDEO_FPS, options={"crf": "12", "g": "24"})
            stream.width, stream.height = frames[0].width, frames[0].height
            for frame in frames:
                out.mux(stream.encode(av.VideoFrame.from_ndarray(frame.to_ndarray(), "yuv420p")))
            out.mux(stream.encode(None))
    assert on_one_and_three(path, tmp_path).clips()["scan"].to_pylist() == ["detelecined"] * 3


@pytest.mark.long
@pytest.mark.parametrize(("before", "after", "finished"), [(1, 3, 2), (3, 1, 6), (1, 3, 6)])
def test_an_interruption_loses_no_finished_range(
    video: Path, whole: Dataset, tmp_path: Path, steps_run: list[str], before: int, after: int, finished: int
) -> None:
    spec = spec_of(video, tmp_path / "out")
    interrupted(spec, before, finished)
    assert len(steps_run) == finished
    assert stored(run(spec, after)) == stored(whole)
    assert steps_run == ["cuts"] * 4 + ["clips"] * 4


@pytest.mark.long
def test_frames_that_were_lost_with_a_worker_are_decoded_as_before(video: Path, tmp_path: Path) -> None:
    interrupted(spec_of(video, tmp_path / "resumed"), 1, 4)
    assert stored(run(spec_of(video, tmp_path / "resumed"), 1)) == stored(run(spec_of(video, tmp_path / "plain"), 1))


@pytest.mark.long
def test_damaged_steps_and_missing_media_are_made_again(video: Path, whole: Dataset, tmp_path: Path) -> None:
    interrupted(spec := spec_of(video, tmp_path / "out"), 3, 7)
    for name in ("cuts-0.json", "cuts-3.npz", "plan.json"):
        (path,) = tmp_path.glob(f"out/{FOLDER}/*/*/{name}")
        path.write_bytes(path.read_bytes()[:40])
    min(tmp_path.glob("out/media/*.tar")).unlink()
    assert stored(run(spec, 3)) == stored(whole)


@pytest.mark.long
@pytest.mark.parametrize("changed", ["video", pytest.param("spec", marks=pytest.mark.long)])
def test_stale_steps_are_deleted_and_not_used(video: Path, tmp_path: Path, steps_run: list[str], changed: str) -> None:
    path, changes = Path(shutil.copy(video, tmp_path)), dict[str, Any]()
    interrupted(spec_of(path, tmp_path / "out"), 3, 6)
    (old,) = tmp_path.glob(f"out/{FOLDER}/*/*")
    if changed == "video":
        make(path, SHOTS[::-1])
    else:
        changes["resources"] = {"segment": "20 kB"}
    interrupted(spec_of(path, tmp_path / "out", **changes), 1, 1)
    assert not old.exists()
    resumed = run(spec_of(path, tmp_path / "out", **changes), 3)
    assert len(steps_run) == 6 + 8
    assert stored(resumed) == stored(run(spec_of(path, tmp_path / "fresh", **changes), 1))


@pytest.mark.long
def test_a_step_is_tried_again_and_then_fails_its_video(video: Path, whole: Dataset, tmp_path: Path) -> None:
    once = Workers(2, lambda item: "(clips-1)" in item and once.items.count(item) == 1)
    assert stored(run(spec_of(video, tmp_path / "once"), once)) == stored(whole)
    always = run(spec_of(video, tmp_path / "always"), Workers(2, lambda item: "(clips-1)" in item))
    assert always.sources()["reason"].to_pylist() == ["crashed"]
    assert not [name for name in stored(always) if name.startswith("media")]


def test_an_error_in_a_step_is_the_videos_reason(video: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_shots._Shots, "search", lambda *_, **__: 1 / 0)
    (row,) = run(spec_of(video, tmp_path / "out"), 2).sources().to_pylist()
    assert (row["reason"], row["message"].split()[0]) == ("internal_error", "ZeroDivisionError")


@pytest.mark.long
def test_a_full_disk_ends_the_job_and_does_not_fail_the_video(
    video: Path, whole: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(storage: Storage, name: str, data: bytes, original: Any = Storage.write) -> None:
        if name.endswith("cuts-2.json"):
            raise OSError(28, "No space left on device")
        original(storage, name, data)

    monkeypatch.setattr(Storage, "write", write)
    with pytest.raises(JobFailed, match="No space left"):
        run(spec_of(video, tmp_path / "out"), 2)
    monkeypatch.undo()
    assert stored(run(spec_of(video, tmp_path / "out"), 2)) == stored(whole)


def test_a_job_whose_workers_cannot_start_leaves_nothing(video: Path, tmp_path: Path) -> None:
    def refuse(item: str) -> bool:
        raise Refused("no model")

    with pytest.raises(Refused):
        run(spec_of(video, tmp_path / "out"), Workers(2, refuse))
    assert not (tmp_path / "out").exists()


class DiesInAStep(FragileActor):
    """Notes its process for each step, and dies of one step once."""

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        if "steps" in batch.column_names:
            folder = Path(batch["dataset"][0].as_py()).parent
            (folder / f"worker-{os.getpid()}").touch()
            if '"only": "clips-1"' in batch["steps"][0].as_py() and not (folder / "died").exists():
                (folder / "died").touch()
                os._exit(11)
        return super().__call__(batch)


def test_local_processes_share_a_video_and_one_dies(
    video: Path, whole: Dataset, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_length(monkeypatch)
    monkeypatch.setattr(work, "SourceActor", DiesInAStep)
    assert stored(curate(spec_of(video, tmp_path / "out", resources={"cpus": 2}))) == stored(whole)
    assert (tmp_path / "died").exists()
    assert len(list(tmp_path.glob("worker-*"))) > 1


@pytest.mark.long
@pytest.mark.xdist_group("ray")
@pytest.mark.timeout(900)
def test_ray_shares_a_video_in_an_object_store(
    video: Path, whole: Dataset, ray_cluster: Cluster, s3: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from pipelines.job.execution.on_ray import RayExecutor

    readers, submit = list[int](), RayExecutor.submit

    def noted(executor: RayExecutor, item: str, block: pa.Table) -> None:
        readers.append(len(executor._pools[0].actors))
        submit(executor, item, block)

    monkeypatch.setattr(RayExecutor, "submit", noted)
    monkeypatch.setattr("pipelines.job.execution.on_ray._LOOK_S", 0)  # else the steps can end between two rounds
    set_length(monkeypatch)
    s3.put_file(str(video), "films/long/a.mp4")
    dataset = curate(spec_of("s3://films/long/a.mp4", "s3://films/long-out"), ray_cluster.address)
    assert (len(readers), readers[0], max(readers)) == (8 + 3, 1, 2)
    assert dataset.clips().drop_columns("source_uri") == whole.clips().drop_columns("source_uri")
    (media,) = whole.storage.list("media")
    assert dataset.storage.read(f"media/{media}") == whole.storage.read(f"media/{media}")
    assert not dataset.storage.exists(FOLDER)

"""Jobs on lists with time spans, captions and columns."""

import csv
import json
import shutil
import tarfile
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest

import curation.video.frames
from curation.clips.spans import Spans
from curation.cuts import detector
from curation.fetch.member import Entry
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import Refused
from pipelines.job._inputs import with_stored_inputs
from pipelines.spec import Spec
from pipelines.trainers.run import Order, export_for
from tests.curation.footage.footage_videos import ffmpeg
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, seconds_close


@pytest.fixture(scope="module")
def video(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """12 s with a key frame every second, and cuts at 4 s and 8.4 s."""
    shots = [Shot("bikes.1", 100), Shot("bunny", 110), Shot("carphone", 90)]
    return Path(make_film(tmp_path_factory.mktemp("spans") / "a.mp4", shots, gop=25, size=(128, 72)).path)


def listed(folder: Path, video: Path, text: str, **changes: Any) -> Spec:
    shutil.copy(video, folder / "a.mp4")
    (folder / "list.csv").write_text(text)
    return job(folder / "list.csv", folder / "out", scores={"text": "off", "motion": "off"}, **changes)


def run(spec: Spec, warnings: list[str] | None = None) -> list[tuple[float, float, str]]:
    """Start, end and caption of each clip."""
    shown = []
    with in_process():
        dataset = curate(spec, show=shown.append)
    if warnings is not None:
        warnings[:] = shown[-1].warnings
    assert seconds_close(dataset.sources())
    clips = dataset.clips().to_pylist()
    return sorted(
        (round(c["start_s"], 2), round(c["start_s"] + c["duration_s"], 2), c["caption_source"]) for c in clips
    )


@pytest.mark.long
def test_clips_stay_inside_their_spans_and_carry_their_rows_into_rules_and_shards(tmp_path: Path, video: Path) -> None:
    text = (
        "uri,start,end,caption,Licence,score\na.mp4,0.4,2,one,CC0,1\na.mp4,2.4,6,two,CC BY,2\na.mp4,9,99,three,CC0,3\n"
    )
    rules = {"license": {"in": ["CC BY", "CC0"]}, "score": {"max": 2}}
    spec = listed(tmp_path, video, text, decision={"rules": rules}, gates={"score": {"min": 2}})
    assert run(spec) == [(0.4, 2.0, "one"), (2.4, 4.0, "two"), (4.0, 6.0, "two"), (9.0, 12.0, "three")]
    (source,) = Dataset(spec.output).sources().to_pylist()
    assert (source["duration_s"], source["hard_cuts"]) == (pytest.approx(1.6 + 3.6 + 3), 1)
    with tarfile.open(tmp_path / "out/shards/default/000000.tar") as shard:
        members = {each.name: shard.extractfile(each).read() for each in shard}
    assert [data for name, data in members.items() if name.endswith(".txt")] == [b"two", b"two"]
    rows = [json.loads(data) for name, data in members.items() if name.endswith(".json")]
    assert {(row["license"], row["score"]) for row in rows} == {("CC BY", 2)}


@pytest.mark.parametrize("name", ["cascade", "paper", "adaptive"])
def test_only_the_spans_are_decoded_and_their_cuts_are_found(
    video: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded, decode = set(), curation.video.frames.decode

    def watched(*arguments: Any, **options: Any) -> Any:
        for number, frame in decode(*arguments, **options):
            decoded.add(number)
            yield number, frame

    monkeypatch.setattr(curation.video.frames, "decode", watched)
    info = probe(video)
    cuts, _ = Spans(info, [Entry((7.0, 10.0), {})]).cuts(detector(name), FilmFrames(info))
    assert [(cut.frame, cut.time_s) for cut in cuts] == [(210, pytest.approx(8.4))]
    assert 150 <= min(decoded) <= 175, "from the key frame before the span"
    assert 249 <= max(decoded) <= 270


@pytest.mark.long
def test_spans_may_overlap_repeat_and_lie_outside(tmp_path: Path, video: Path) -> None:
    rows = ["a.mp4,0,3,one", "a.mp4,1,4,two", "a.mp4,0,3,again", "b.mp4,5,7,a copy", "c.mp4,60,70,outside"]
    spec = listed(tmp_path, video, "\n".join(["uri,start,end,caption", *rows]))
    for name in "bc":
        shutil.copy(video, tmp_path / f"{name}.mp4")
    assert run(spec) == [(0.0, 3.0, "one"), (1.0, 4.0, "two"), (5.0, 7.0, "a copy")]
    sources = Dataset(spec.output).sources().to_pylist()
    assert [row["reason"] for row in sources] == ["repeated_rows", None, "span_outside"]
    assert "input.span=off" in sources[2]["message"]
    whole = run(spec.model_copy(update={"input": spec.input.model_copy(update={"span": "off"})}))
    assert (sum(end - start for start, end, _ in whole), {each[2] for each in whole}) == (pytest.approx(12), {"one"})


@pytest.mark.long
def test_a_changed_span_is_curated_again_and_an_earlier_release_keeps_its_clips(tmp_path: Path, video: Path) -> None:
    said: list[str] = []
    header = "uri,start,end,caption,n\n"
    spec = listed(tmp_path, video, f"{header}a.mp4,0,2,one,1\nb.mp4,5,7,other,2\n")
    shutil.copy(video, tmp_path / "b.mp4")
    assert run(spec) == run(spec, said) == [(0.0, 2.0, "one"), (5.0, 7.0, "other")]
    assert said == []
    listed(tmp_path, video, f"{header}a.mp4,0,3,better,1.5\nb.mp4,5,7,other,2\n")
    assert run(spec, said) == [(0.0, 3.0, "better"), (5.0, 7.0, "other")]
    assert said == [
        "the spans, captions or columns of 1 video have changed; they are curated again",
        "if a video's spans changed, its clips get new ids; manual choices stay with their frames",
    ]
    assert sorted(Dataset(spec.output).clips()["n"].to_pylist()) == [1.5, 2.0]
    sources = tmp_path / "out/sources/part-00000.parquet"
    pq.write_table(pq.read_table(sources).drop_columns("input_hash"), sources)
    listed(tmp_path, video, f"{header}a.mp4,1,3,new,1\nb.mp4,5,7,other,2\n")
    assert run(spec, said) == [(0.0, 3.0, "better"), (5.0, 7.0, "other")]
    assert said[0].startswith("2 videos keep the clips of an earlier run")


def test_an_export_has_the_columns_and_takes_captions_by_span(tmp_path: Path, video: Path) -> None:
    spec = listed(tmp_path, video, "uri,license\na.mp4,CC0\n", clips={"min": "1 s", "max": "5 s"})
    run(spec)
    (tmp_path / "own.csv").write_text("uri,start,end,caption\na.mp4,0,3,first\na.mp4,3,9,second\na.mp4,9,10,brief\n")
    order = Order("folder", caption=str(tmp_path / "own.csv"))
    planned, _ = export_for(Dataset(spec.output), order, tmp_path / "export")
    assert sorted((clip.row["start_s"], clip.caption) for clip in planned.clips) == [(0, "first"), (4, "second")]
    with (tmp_path / "export/columns.csv").open() as file:
        rows = list(csv.DictReader(file))
    assert [(row["license"], (tmp_path / "export" / row["file_name"]).exists()) for row in rows] == [("CC0", True)] * 2


@pytest.mark.long
def test_the_columns_of_an_export_are_no_formulas_and_numbers_stay_numbers(tmp_path: Path, video: Path) -> None:
    spec = listed(tmp_path, video, "uri,caption,title,gain\na.mp4,x,=1+1,-1.5\n", clips={"min": "1 s", "max": "5 s"})
    run(spec)
    for _ in range(2):
        export_for(Dataset(spec.output), Order("folder"), tmp_path / "export")
        with (tmp_path / "export/columns.csv").open() as file:
            assert {(row["title"], row["gain"]) for row in csv.DictReader(file)} == {("'=1+1", "-1.5")}


def test_a_rule_on_a_column_that_no_input_has_is_refused_before_work(tmp_path: Path, video: Path) -> None:
    spec = listed(tmp_path, video, "uri,score\na.mp4,1\n", decision={"rules": {"scroe": {"min": 1}}})
    with pytest.raises(Refused, match="scroe"):
        run(spec)
    assert not (tmp_path / "out").exists()


@pytest.mark.long
def test_a_sidecars_caption_is_compared_with_the_frames(tmp_path: Path, video: Path) -> None:
    (tmp_path / "in").mkdir()
    shutil.copy(video, tmp_path / "in/a.mp4")
    (tmp_path / "in/a.txt").write_text("a man in a car")
    roles = {"roles": {"similarity": "clip_vit_b32_openai"}}
    spec = job(tmp_path / "in", tmp_path / "out", models=roles, clips={"min": "1 s", "max": "5 s"})
    assert [caption for *_, caption in run(spec)] == ["a man in a car"] * 3
    dataset = Dataset(spec.output)
    assert all(len(each) == 3 for each in dataset.clips()["similarity"].to_pylist())
    assert spec.why_off("similarity")
    assert not with_stored_inputs(spec, dataset).why_off("similarity"), "`clipmill score` can add it later"


@pytest.mark.parametrize("suffix", ["mp4", "mkv", "ts"])
@pytest.mark.parametrize(("video_s", "audio_s", "first"), [(1, 0, 25), (0, 1, 50)])
def test_seconds_are_those_of_a_player_whichever_stream_starts_first(video, tmp_path, suffix, video_s, audio_s, first):
    streams = f"-itsoffset {video_s} -i {video} -itsoffset {audio_s} -f lavfi -i sine=d=5"
    ffmpeg(f"{streams} -map 0:v -map 1:a -c:v copy -c:a mp2", tmp_path / f"a.{suffix}")
    info = probe(tmp_path / f"a.{suffix}")
    clips = Spans(info, [Entry((2.0, 4.0), {}), Entry(("125f", "175f"), {})]).plan([], mode="smart", min_s=1, max_s=9)
    assert [(each.start_frame, each.end_frame) for each in clips.spans] == [(first, first + 50), (125, 175)]

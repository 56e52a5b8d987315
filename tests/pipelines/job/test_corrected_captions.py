"""A corrected caption changes the caption and what is computed from it. Its video is not curated again."""

import shutil
from pathlib import Path

import pytest

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.store import input_changes
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job

PLAIN = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}


@pytest.fixture(scope="module")
def video(tmp_path_factory: pytest.TempPathFactory) -> str:
    """5 s, with a cut at 2 s."""
    shots = [Shot("bikes.1", 50), Shot("bunny", 75)]
    return make_film(tmp_path_factory.mktemp("corrected") / "a.mp4", shots, gop=25, size=(128, 72)).path


@pytest.fixture
def folder(tmp_path: Path, video: str, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("pipelines.report.page.write_report", lambda *_: None)
    (tmp_path / "in").mkdir()
    shutil.copy(video, tmp_path / "in/a.mp4")
    return tmp_path / "in"


def run(spec, may_read_videos=False):
    """Return the clips in the order of their starts, and the warnings."""
    shown = []
    with in_process() as here:
        here.deadly = lambda item: item.endswith(".mp4") and not may_read_videos
        dataset = curate(spec, show=shown.append)
    assert set(dataset.sources()["status"].to_pylist()) == {"ok"}
    return dataset.clips().sort_by([("start_s", "ascending"), ("shot", "ascending")]).to_pylist(), shown[-1].warnings


def differences(before, after):
    return {
        name for old, new in zip(before, after, strict=True) for name in new if repr(old.get(name)) != repr(new[name])
    }


@pytest.mark.long
def test_a_sidecar_is_added_corrected_and_deleted(folder, monkeypatch):
    spec = job(folder, folder.parent / "out", **PLAIN | {"shards": {"write": True}})
    bare, _ = run(spec, may_read_videos=True)
    clipmill.open(spec.output).set_captions({bare[0]["clip_id"]: "typed"})
    (folder / "a.txt").write_text("a cat")
    assert run(spec)[1] == ["updated the captions or columns of 1 video"]

    (folder / "a.txt").write_text("a lion")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(input_changes.Committer, "flush", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
        run(spec)
    assert len(Dataset(spec.output).clips()) == len(bare)
    corrected, _ = run(spec)
    assert differences(bare, corrected) == {"caption_source", "caption_source_model"}
    assert [clip.caption for clip in clipmill.open(spec.output)] == ["typed", "a lion"]
    assert b"a lion" in (folder.parent / "out/shards/default/000000.tar").read_bytes()
    assert run(spec)[1] == []

    (folder / "a.txt").unlink()
    assert not differences(bare, run(spec)[0])


@pytest.mark.long
@pytest.mark.parametrize(
    "spans",
    [
        ("0,5",),
        ("0,1.5", "1.5,5"),
        ("3,5", "0,5", "2,4", "0,3.5"),
        ("00:00:00:00,00:00:01:10", "00:00:03:00,00:00:05:00"),
    ],
    ids=["one", "adjacent", "overlapping", "timecodes"],
)
def test_a_corrected_list_gives_what_a_new_dataset_gets(folder, spans):
    def listed(output, word, number):
        rows = [f"a.mp4,{span},{word} {place},{number}" for place, span in enumerate(spans)]
        (folder / "list.csv").write_text("\n".join(["uri,start,end,caption,n", *rows]))
        return job(folder / "list.csv", folder.parent / output, **PLAIN)

    run(listed("out", "cat", 1), may_read_videos=True)
    corrected, _ = run(listed("out", "lion", 1.5))
    assert not differences(run(listed("new", "lion", 1.5), may_read_videos=True)[0], corrected)


def test_a_new_column_brings_no_password_into_the_dataset(folder):
    spec = job(folder, folder.parent / "out", **PLAIN)
    run(spec, may_read_videos=True)
    (folder / "a.json").write_text('{"poster": "https://ann:hunter2@example.org/a.jpg"}')
    poster = run(spec)[0][0]["poster"]
    assert poster.endswith("example.org/a.jpg")
    assert "hunter2" not in poster


@pytest.mark.long
def test_a_video_whose_gated_column_changes_is_curated_again(folder):
    (folder / "list.csv").write_text("uri,caption,n\na.mp4,a cat,1\n")
    spec = job(folder / "list.csv", folder.parent / "out", gates={"n": {"min": 2}}, **PLAIN)
    assert {clip["gate"] for clip in run(spec, may_read_videos=True)[0]} == {"n"}
    (folder / "list.csv").write_text("uri,caption,n\na.mp4,a cat,3\n")
    assert {clip["gate"] for clip in run(spec, may_read_videos=True)[0]} == {None}


@pytest.mark.long
@pytest.mark.parametrize("expensive", ["auto", "kept"])
def test_the_similarity_is_that_of_the_new_caption(folder, tmp_path, expensive):
    from tests.curation import tiny_open_clip

    weights = str(tiny_open_clip.folder(tmp_path / "clip", tiny_open_clip.CLIP))
    models = {"roles": {"similarity": {"implementation": "clip_vit_l14_openai", "weights": weights}}}
    settings = PLAIN | {"models": models, "scores": PLAIN["scores"] | {"expensive": expensive}}
    (folder / "a.txt").write_text("a cat")
    before, _ = run(job(folder, tmp_path / "out", **settings), may_read_videos=True)
    (folder / "a.txt").write_text("two bicycles in a street")
    corrected, _ = run(job(folder, tmp_path / "out", **settings))
    new, _ = run(job(folder, tmp_path / "new", **settings), may_read_videos=True)
    assert differences(before, corrected) == {"caption_source", "similarity"}
    for ours, theirs in zip(corrected, new, strict=True):
        assert ours["similarity"] == pytest.approx(theirs["similarity"], abs=2e-3)

"""The whole job, without Ray: always one row per source, nothing twice, and shards that others can open."""

import io
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import av
import pyarrow as pa
import pytest
import webdataset

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed
from tests.bad_media import EXPECTED, write_bad_films
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job, rows, seconds_close, write_short_films


@pytest.fixture(autouse=True)
def _here() -> Iterator[None]:
    with in_process():
        yield


@pytest.fixture(scope="module")
def films(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_bad_films(tmp_path_factory.mktemp("job") / "films")


@pytest.fixture(scope="module")
def finished(films: Path, tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    """A job over good and bad films."""
    with in_process():
        return curate(job(films, tmp_path_factory.mktemp("job") / "out"))


@pytest.mark.long
def test_every_source_is_one_row_and_the_seconds_add_up(finished: Dataset, films: Path) -> None:
    expected = EXPECTED | {"good.mp4": ("duplicate", "duplicate"), "copy-of-good.mp4": ("ok", None)}
    found = rows(finished)
    assert {path.name for path in films.iterdir()} == found.keys()
    for name, outcome in expected.items():
        assert (found[name]["status"], found[name]["reason"]) == outcome, found[name]["message"]
    assert found["good.mp4"]["duplicate_of"] == str(films / "copy-of-good.mp4")
    assert seconds_close(finished.sources())
    clips = finished.clips()
    for row in found.values():
        mine = clips.filter(pa.compute.equal(clips["source_uri"], row["source_uri"])).to_pylist()
        assert len(mine) == row["clips"]
        assert sum(clip["duration_s"] for clip in mine) == pytest.approx(row["kept_s"], abs=1e-6)


def test_the_shards_open_in_plain_webdataset_and_every_clip_plays(finished: Dataset) -> None:
    shards = sorted(str(path) for path in (finished.storage.local("shards/default")).glob("*.tar"))
    samples = list(webdataset.WebDataset(shards, shardshuffle=False))
    assert {sample["__key__"] for sample in samples} == set(finished.clips()["clip_id"].to_pylist())
    for sample in samples:
        with av.open(io.BytesIO(sample["mp4"])) as container:
            assert next(container.decode(video=0)).pts == 0


def test_media_members_are_addressable_by_offset(finished: Dataset) -> None:
    for row in finished.clips().to_pylist():
        with tarfile.open(finished.storage.local("media") / row["media_file"]) as tar:
            member = tar.getmember(f"{row['clip_id']}.mp4")
            assert (member.offset_data, member.size) == (row["media_offset"], row["media_size"])
            thumbnail = tar.getmember(f"{row['clip_id']}.jpg")
            assert (thumbnail.offset_data, thumbnail.size) == (row["thumbnail_offset"], row["thumbnail_size"])


def test_a_finished_job_run_again_does_no_work(finished: Dataset, films: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = content(finished)

    def work(*_: Any) -> None:
        raise AssertionError("a source was curated again")

    monkeypatch.setattr("pipelines.job.execution.workplace.Workplace.run", work)
    assert content(curate(job(films, finished.storage.root))) == before


@pytest.mark.long
def test_text_is_scored_and_gated_clips_are_not(tmp_path: Path) -> None:
    text = {"implementation": "ppocr", "cpus": 0.5}
    film = make_film(tmp_path / "film.mp4", [Shot(name, 35) for name in ("bikes.1", "bunny", "bikes.3")]).path
    plain = curate(job(film, tmp_path / "plain", scores={"text": text})).clips().to_pylist()
    bound = sorted(row["motion_coarse"] for row in plain)[len(plain) // 2]
    gates = {"motion.coarse": {"min": bound}}
    gated = curate(job(film, tmp_path / "gated", scores={"text": text}, gates=gates)).clips().to_pylist()
    assert [row["clip_id"] for row in gated] == [row["clip_id"] for row in plain]
    for before, after in zip(plain, gated, strict=True):
        assert before["gate"] is None
        assert len(before["text_area"]) == 3
        assert before["text_area_model"]
        assert after["motion_coarse"] == before["motion_coarse"]
        if before["motion_coarse"] < bound:
            assert (after["gate"], after["text_area"], after["text_area_model"]) == ("motion.coarse", None, None)
        else:
            assert (after["gate"], after["text_area"]) == (None, before["text_area"])
    assert {row["gate"] for row in gated} == {None, "motion.coarse"}


def test_a_dataset_that_cannot_be_written_to_stops_the_job(tmp_path: Path) -> None:
    out = tmp_path / "out"
    out.mkdir()
    spec = job(write_short_films(tmp_path / "films", 1), out)
    (out / "job.yaml").write_text(spec.as_yaml())
    (out / "media").write_text("a file where a folder should be")
    with pytest.raises(JobFailed, match=f"cannot write to {out}"):
        curate(spec)

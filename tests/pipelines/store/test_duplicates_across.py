"""Near-duplicates of a dataset: the same columns whether its sources came at once or one after another."""

from collections import Counter
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow as pa
import pytest
import webdataset

from curation.dataset.schema import CLIPS
from curation.dataset.schema import SOURCES as SOURCE_ROWS
from curation.dataset.segment import Segment, parquet_bytes, write_segment
from curation.scorers.duplicates import neighbours as _neighbours
from curation.scorers.duplicates.signature import signature
from curation.scoring.finished_clip import FinishedClip
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.spec import Spec, parse_spec
from pipelines.store import _similar
from pipelines.store.commit import Committer, compact
from pipelines.store.duplicates import near_duplicates_of
from tests.media import film_frames
from tests.pipelines.job.in_process import in_process

MODEL = "clip_vit_b32_test"
SOURCES = [f"{k:032x}" for k in range(4)]


def job(**models: Any) -> Spec:
    return parse_spec(
        {"input": {"uris": ["x"]}, "models": {"roles": {"similarity": "clip_vit_b32_openai"}} | models}, "test"
    )


def clip(source: str, k: int) -> FinishedClip:
    """Clip 0 of every source shows the same, a little different each time; clip 1 could not be embedded."""
    common, own = (np.random.default_rng(seed).normal(size=(3, 8)) for seed in (0, int(source, 16) + 1))
    row = {"clip_id": f"{source}-{k}", "source_id": source, "source_uri": f"/films/{source}", "start_pts": k}
    row |= {"duration_s": 2.0 + int(source, 16), "embedding_model": MODEL}
    if k == 1:
        row["embedding_error"] = "too_small"
    else:
        values = common + 0.05 * own if k == 0 else own
        row["embedding"] = values.astype(np.float16).ravel().tolist()
    return FinishedClip(row, b"mp4", b"")


def work(root: Path, sources: list[str], spec: Spec) -> Dataset:
    """A job whose sources are these, in miniature."""
    dataset = Dataset(root)
    committer = Committer(dataset)
    for source in sources:
        if source not in dataset.committed_ids():
            write_segment(dataset.storage, Segment(source, 0, [clip(source, k) for k in range(3)]))
            row = {"source_id": source, "source_uri": f"/films/{source}", "status": "ok", "clips": 3}
            committer.report(row["source_uri"], row, 1)
            committer.receipt(row["source_uri"], 0, {"images_s": 1.0})
    committer.flush()
    compact(dataset, near_duplicates_of(spec, dataset))
    return dataset


def stored(dataset: Dataset) -> bytes:
    return dataset.storage.read("clips/part-00000.parquet")


def test_the_longest_of_alike_clips_is_kept_across_sources(tmp_path: Path) -> None:
    dataset = work(tmp_path, SOURCES, job())
    rows = {row["clip_id"]: row for row in dataset.clips().to_pylist()}
    for source in SOURCES:
        alike, failed, other = (rows[f"{source}-{k}"] for k in range(3))
        assert {row["near_duplicate_model"] for row in (alike, failed, other)} == {MODEL}
        assert (failed["near_duplicate"], failed["near_duplicate_error"]) == (None, "too_small")
        assert (other["duplicate_of"], other["near_duplicate_error"]) == (None, None)
        assert other["near_duplicate"] < 0.93
        if source == SOURCES[-1]:
            assert alike["duplicate_of"] is None
        else:
            assert alike["duplicate_of"] == f"{SOURCES[-1]}-0"
            assert alike["near_duplicate"] > 0.93
    assert dataset.sources()["images_s"].to_pylist() == [1.0] * 4


def test_a_clip_with_audio_is_kept_before_longer_mute_ones(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    audio = {SOURCES[1]: {"has_audio": True, "silence": 0.2}, SOURCES[2]: {"has_audio": True, "silence": 1.0}}

    def with_audio(source: str, k: int, plain=clip) -> FinishedClip:
        return FinishedClip(plain(source, k).row | audio.get(source, {"has_audio": False}), b"mp4", b"")

    monkeypatch.setitem(globals(), "clip", with_audio)
    kept = {row["clip_id"]: row["duplicate_of"] for row in work(tmp_path, SOURCES, job()).clips().to_pylist()}
    audible = f"{SOURCES[1]}-0"
    assert [kept[f"{source}-0"] for source in SOURCES] == [audible, None, audible, audible]


@pytest.mark.long
def test_sources_that_come_later_give_the_same_dataset(tmp_path: Path) -> None:
    spec = job()
    whole = stored(work(tmp_path / "whole", SOURCES, spec))
    first = work(tmp_path / "grown", SOURCES[:2], spec)
    kept = first.clips(["clip_id", "duplicate_of"]).to_pylist()
    assert kept[0]["duplicate_of"] == f"{SOURCES[1]}-0"
    assert stored(work(tmp_path / "grown", SOURCES, spec)) == whole
    assert stored(work(tmp_path / "grown", SOURCES, spec)) == whole  # nothing new: nothing is compared again


def test_a_job_without_it_leaves_the_columns_empty(tmp_path: Path) -> None:
    for name, spec in {"off": job(near_duplicates=False), "none": parse_spec({"input": {"uris": ["x"]}}, "x")}.items():
        clips = work(tmp_path / name, SOURCES[:2], spec).clips()
        assert clips["near_duplicate_model"].null_count == clips.num_rows


def test_only_embeddings_of_one_model_are_compared(tmp_path: Path) -> None:
    """A dataset has several where `clipmill score` has asked another one about some of its clips."""
    spec, dataset = job(), work(tmp_path, SOURCES, job())
    clips = dataset.clips().to_pylist()
    for row in clips:
        if row["source_id"] in SOURCES[2:]:
            row["embedding_model"] = "clip_test"
            row["embedding"] = row["embedding"] and row["embedding"][:12]
    dataset.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(clips, CLIPS)))
    compact(dataset, near_duplicates_of(spec, dataset))
    rows = {row["clip_id"]: row for row in dataset.clips().to_pylist()}
    assert all(row["near_duplicate_model"] == row["embedding_model"] for row in rows.values())
    assert [rows[f"{source}-0"]["duplicate_of"] for source in SOURCES] == [
        f"{SOURCES[1]}-0",
        None,
        f"{SOURCES[3]}-0",
        None,
    ]


def many(root: Path, sources: range, without: str = "") -> dict[str, dict[str, Any]]:
    """Add sources of ten clips, of which the first is a copy of the second of the source before, and deduplicate."""
    dataset = Dataset(root)
    rows = [row for row in dataset.clips().to_pylist() if row["clip_id"] != without]
    for source, k in ((source, k) for source in sources for k in range(10)):
        vector = np.random.default_rng(10 * source + k if k else 10 * source - 9 + 10**4 * (not source)).normal(size=64)
        vector += np.random.default_rng([source, k, 1]).normal(size=64) * 0.1
        row = {"clip_id": f"{source}-{k}", "source_id": f"{source:032x}", "start_pts": k, "embedding_model": MODEL}
        rows.append(row | {"duration_s": 2.0 + source % 3, "embedding": np.tile(vector, 3).astype(np.float16).tolist()})
    ids = sorted({row["source_id"] for row in rows})
    table = pa.Table.from_pylist([{"source_id": each, "source_uri": each, "status": "ok"} for each in ids], SOURCE_ROWS)
    dataset.storage.write("sources/part-00000.parquet", parquet_bytes(table))
    for number, some in enumerate((rows[:100], rows[100:])):
        dataset.storage.write(f"clips/part-{number:05d}.parquet", parquet_bytes(pa.Table.from_pylist(some, CLIPS)))
    complete = near_duplicates_of(job(), dataset)
    assert not list(root.glob("clips/.*"))
    compact(dataset, complete)
    return {row["clip_id"]: row for row in dataset.clips(["clip_id", "duplicate_of", "nearest_clip"]).to_pylist()}


def pairs(rows: dict[str, dict[str, Any]]) -> dict[str, str]:
    return {name: row["duplicate_of"] for name, row in rows.items() if row["duplicate_of"]}


def test_clusters_find_the_pairs_of_the_exact_search_and_later_only_new_clips_are_searched_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    exact = pairs(many(tmp_path / "exact", range(32)))
    assert len(exact) == 31
    monkeypatch.setattr(_neighbours, "EXACT_UP_TO", 10)
    monkeypatch.setattr(_similar, "_HOMES", 100)
    for module in ("_similar", "embedding_file"):  # read the embeddings by their pages
        monkeypatch.setattr(f"pipelines.store.{module}.LARGE_FILE", 10)
    monkeypatch.setattr(_similar, "_VISITORS_AT_ONCE", 50)
    homes, count = [], _neighbours.cluster_count
    monkeypatch.setattr(_neighbours, "cluster_count", lambda number: homes.append(number) or count(number))
    before = many(tmp_path / "grown", range(29))
    grown = many(tmp_path / "grown", range(29, 32))
    assert before.items() <= grown.items(), "an addition changes no older row"
    exact["29-0"] = "28-1"  # the new clip is longer, but ranks after the older one
    assert exact.pop("28-1") == "29-0"
    assert pairs(grown) == exact
    copy, original = next(iter(exact.items()))
    left = many(tmp_path / "grown", range(0), without=original)
    assert pairs(left) == {name: of for name, of in exact.items() if name != copy}
    assert original not in {row["nearest_clip"] for row in left.values()}
    assert homes[:2] == [290, 30]
    assert homes[2] < 30


def test_a_copy_finds_the_next_one_once_its_nearest_is_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(_neighbours, "EXACT_UP_TO", 1)
    dataset, random = Dataset(tmp_path), np.random.default_rng(0)
    frames = random.integers(0, 256, (12, 16, 16, 3), np.uint8)
    copy = signature(frames[..., 0], np.linspace(0, 2, 13), frames).astype(np.float16).tolist()
    for index, source in enumerate(SOURCES):
        row = {"clip_id": str(index), "source_id": source, "start_pts": 0, "duration_s": 2.0, "embedding_model": MODEL}
        row["embedding"] = random.normal(size=3 * 64).astype(np.float16).tolist()
        row |= {"copy_signature": copy, "copy_signature_model": "copy_signature@2"}
        write_segment(dataset.storage, Segment(source, 0, [FinishedClip(row, b"mp4", b"")]))

    def copies_among(sources):
        rows = [{"source_id": each, "source_uri": each, "status": "ok"} for each in sources]
        dataset.storage.write("sources/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(rows, SOURCE_ROWS)))
        compact(dataset, near_duplicates_of(job(), dataset))
        return pairs({row["clip_id"]: row for row in dataset.clips(["clip_id", "duplicate_of"]).to_pylist()})

    assert copies_among(SOURCES) == {"1": "0", "2": "0", "3": "0"}
    assert copies_among(SOURCES[1:]) == {"2": "1", "3": "1"}


def test_a_removal_changes_only_the_clips_that_named_the_removed_one(tmp_path, monkeypatch):
    monkeypatch.setattr(_neighbours, "EXACT_UP_TO", 10)
    before = many(tmp_path, range(60))
    ((removed, _),) = Counter(row["nearest_clip"] for row in before.values()).most_common(1)
    after = many(tmp_path, range(0), without=removed)
    changed = {name for name in after if after[name] != before[name]}
    assert changed == {name for name, row in before.items() if row["nearest_clip"] == removed}


@pytest.mark.long
def test_a_default_job_finds_rescaled_and_letterboxed_copies(tmp_path: Path) -> None:
    (tmp_path / "videos").mkdir()
    frames = film_frames("bikes.mp4", 240)
    first, other = frames[:24], frames[-24:]
    for name, some in {
        "original": [cv2.resize(frame, (320, 136)) for frame in first],
        "small": [cv2.resize(frame, (160, 68)) for frame in first],
        "boxed": [np.pad(cv2.resize(frame, (240, 102)), ((39, 39), (0, 0), (0, 0))) for frame in first],
        "other": [cv2.resize(frame, (320, 136)) for frame in other],
    }.items():
        with av.open(tmp_path / f"videos/{name}.mp4", "w") as out:
            stream = out.add_stream("libx264", rate=10, options={"crf": "30", "preset": "ultrafast"})
            stream.height, stream.width = some[0].shape[:2]
            for frame in (*(av.VideoFrame.from_ndarray(each, "rgb24") for each in some), None):
                out.mux(stream.encode(frame))
    data = {"input": {"uris": [str(tmp_path / "videos")]}, "output": str(tmp_path / "out"), "scores": {"text": "off"}}
    with in_process():
        dataset = curate(
            parse_spec(data | {"decision": {"preset": "none", "rules": {"near_duplicate": {"max": 0.93}}}}, "test")
        )
    rows = {Path(row["source_uri"]).stem: row for row in dataset.clips().to_pylist()}
    original = rows["original"]["clip_id"]
    found = {name: row["duplicate_of"] for name, row in rows.items()}
    assert found == {"original": None, "small": original, "boxed": original, "other": None}
    samples = list(webdataset.WebDataset(str(tmp_path / "out/shards/default/000000.tar"), shardshuffle=False).decode())
    assert {sample["__key__"] for sample in samples} == {original, rows["other"]["clip_id"]}
    assert "fingerprint" not in samples[0]["json"]

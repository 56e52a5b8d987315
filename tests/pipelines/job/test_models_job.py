"""Jobs with models: the offline profile with its own weights, the paper profile on small checkpoints; every column."""

import json
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pytest
import torch
import webdataset

from curation.dataset import schema
from curation.dataset.shard_summary import CAPTION_COLUMNS
from curation.scorers.captions import captioners
from curation.scorers.captions.answers.check import Written
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.given_rules import fitted
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.search.find import Finder, Question, told
from pipelines.spec import Spec, parse_spec
from pipelines.store.missing_scores import lacking, measures_of_tasks
from tests.curation import tiny_language_model, tiny_open_clip, tiny_video_blip
from tests.media import film_frames
from tests.pipelines.decisions import decide
from tests.pipelines.job.in_process import in_process

pytestmark = pytest.mark.timeout(900)  # wall seconds on a busy machine

MEASURED = {
    "motion.coarse",
    "motion.subject",
    "camera",
    "black",
    "frozen",
    "picture_area",
    "text_area",
    "watermark",
    "near_duplicate",
}
MEASURED |= {"scan", "crop_area", "overlay_area", "text_area.cropped", "sharpness", "exposure", "graphics"}
MEASURED |= {"split_screen", "slideshow", "shake", "repeated_frames", "stutter", "true_fps", "continuity"}
MEASURED |= {"frame_drift", "fine_detail", "real_scale", "block_damage", "blended_frames", "flat_color"}
MEASURED |= {"replayed", "flicker", "end_change"}
MEASURED |= {"overlay_left", "title_card", "screen_recording", "inset", "animated_still", "text_area.masked"}


def write(path: Path, frames: np.ndarray, size: tuple[int, int]) -> None:
    with av.open(str(path), "w") as out:
        stream = out.add_stream("libx264", rate=25, options={"preset": "veryfast"})
        stream.width, stream.height, stream.pix_fmt = *size, "yuv420p"
        for frame in frames:
            picture = cv2.resize(frame, size, interpolation=cv2.INTER_AREA)
            out.mux(stream.encode(av.VideoFrame.from_ndarray(picture, format="rgb24")))
        out.mux(stream.encode())


@pytest.fixture(scope="module")
def films(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two shots, one of them a second time, smaller; and one film too small for every model."""
    folder = tmp_path_factory.mktemp("models") / "films"
    folder.mkdir()
    street, car = film_frames("bikes.mp4", 62), film_frames("carphone_pristine.mp4", 22)
    write(folder / "a.mp4", street[40:62], (640, 272))
    write(folder / "b.mp4", street[41:61], (448, 192))
    write(folder / "c.mp4", car, (352, 288))
    write(folder / "tiny.mp4", street[40:62], (16, 16))
    return folder


def job(films: list[Path], out: Path, models: dict[str, Any], text: str) -> Spec:
    data: dict[str, Any] = {"input": {"uris": [str(path) for path in films]}, "output": str(out), "models": models}
    data |= {"scores": {"text": text}, "clips": {"min": "0.5 s", "max": "2 s"}, "decision": {"preset": "none"}}
    return parse_spec(data, "test")


def by_name(dataset: Dataset) -> dict[str, dict[str, Any]]:
    return {row["source_uri"].rpartition("/")[2]: row for row in dataset.clips().to_pylist()}


def assert_every_column(dataset: Dataset, scores: set[str], captions: set[str] = frozenset()) -> None:  # type: ignore[assignment]
    """Each of the scores is a value or an error with its model, in every row, and has its place in the report."""
    for row in dataset.clips().to_pylist():
        columns = {score.name: score.column for score in schema.SCORES}
        for column in {columns[name] for name in scores} | {f"caption_{kind}" for kind in captions}:
            assert (row[column] is None) != (row[f"{column}_error"] is None), column
            assert row[f"{column}_model"], column
    page = (dataset.storage.local("report.html")).read_text()
    for name in scores:
        assert f"<code>{name}</code></h3>" in page, name
    for kind in captions:
        rows = dataset.clips().to_pylist()
        if any(row[f"caption_{kind}"] for row in rows):
            assert f"<h2>Captions: {kind}</h2>" in page
            assert f" one, by {rows[0][f'caption_{kind}_model']}" in page
        if any(row[f"caption_{kind}_error"] for row in rows):
            assert f"<td>caption.{kind}</td>" in page
    for row in dataset.clips().to_pylist() if "merged" in captions else ():
        assert row["merge_fallback"] is None or f"is used ({row['merge_fallback']} 1" in page
    unmeasured = {score.name for score in schema.SCORES} - scores
    assert not [name for name in unmeasured if f"<code>{name}</code></h3>" in page]


def assert_foretold(spec: Spec, dataset: Dataset) -> None:
    """`clipmill score` knows what the job has measured, and with what, without loading a model."""
    wanted, clips = measures_of_tasks(spec.scoring_tasks()), dataset.clips()
    others = ("near_duplicate", "caption_flaw", "scan")  # made of other columns, or known since the clip was cut
    for name in clips.schema.names:
        if name.endswith("_model") and not name.startswith(others):
            made = wanted.get(name.removesuffix("_model"))
            assert set(clips[name].to_pylist()) == {made and made.model}, name
    assert not any(lacks.any() for lacks in lacking(clips, wanted).values())


def test_the_offline_profile_fills_every_column_that_it_has_a_model_for(
    films: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = job([films], tmp_path / "out", {"profile": "offline"}, "ppocr")
    with in_process():
        dataset = curate(spec)
    assert_foretold(spec, dataset)
    assert_every_column(dataset, MEASURED | {"motion.flow", "niqe", "nsfw"})
    rows = by_name(dataset)
    assert rows["a.mp4"]["motion_flow_model"] == "dis"
    frames = np.reshape(rows["a.mp4"]["embedding"], (3, -1)).astype(float)
    assert rows["a.mp4"]["frame_drift"] == pytest.approx(1 - (frames @ frames.T).min(), abs=0.002)
    assert rows["a.mp4"]["motion_flow"] > 0.1
    assert len(rows["a.mp4"]["niqe"]) == 3
    for column in ("motion_flow", "niqe", "nsfw", "near_duplicate", "embedding", "motion_coarse", "text_area"):
        assert rows["tiny.mp4"][f"{column}_error"] == "too_small", column
    longer, copy = rows["a.mp4"], rows["b.mp4"]
    assert (longer["duplicate_of"], copy["duplicate_of"]) == (None, longer["clip_id"])
    assert longer["near_duplicate"] < 0.93 <= copy["near_duplicate"]
    assert rows["c.mp4"]["duplicate_of"] is None
    spent = dataset.sources().to_pylist()
    assert all(row["flow_s"] > 0 and row["images_s"] > 0 and row["text_s"] > 0 for row in spent)
    kept = decide(dataset, {"near_duplicate": {"max": 0.93, "on_error": "keep"}}, "unlike")
    assert kept["clips"] == {"candidates": 4, "kept": 3, "dropped": 1}
    _, left_out = fitted("paper", Snapshot(dataset))
    assert left_out == ["aesthetic", "similarity"]  # NIQE is not what the paper means, and there are no captions
    assert fitted("offline", Snapshot(dataset))[1] == []
    clips = Snapshot(dataset)
    found = Finder(dataset, clips).find(Question("a young man with a bow tie"), 1)
    assert found.notes == []
    assert told(clips, found.places)[0]["clip_id"] == rows["c.mp4"]["clip_id"]


@pytest.mark.long
def test_the_paper_profile_runs_on_small_checkpoints(
    films: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "curation.scorers.learned_flow.raft.PIXELS", 256 * 144
    )  # of random weights' flow any size will do
    monkeypatch.setattr(captioners, "checked", lambda text: Written(text, False, ""))  # their words are random too
    from torchvision.models.optical_flow import raft_small

    torch.manual_seed(0)
    torch.save(raft_small(weights=None).state_dict(), tmp_path / "raft.pth")
    torch.save({"weight": torch.randn(1, 48), "bias": torch.ones(1)}, tmp_path / "head.pth")
    roles = {
        "flow": {"implementation": "raft_small", "weights": str(tmp_path / "raft.pth"), "batch": 1},
        "similarity": str(tiny_open_clip.folder(tmp_path / "clip", tiny_open_clip.CLIP)),
        "aesthetic": str(tmp_path / "head.pth"),
        "caption_spatial": str(tiny_open_clip.folder(tmp_path / "coca", tiny_open_clip.COCA)),
        "caption_temporal": str(tiny_video_blip.folder(tmp_path / "videoblip", "opt")),
        "caption_merge": str(tiny_language_model.folder(tmp_path / "llm")),
    }
    spec = job([films / "a.mp4", films / "tiny.mp4"], tmp_path / "out", {"profile": "paper", "roles": roles}, "ppocr")
    with in_process():
        dataset = curate(spec)
    assert_foretold(spec, dataset)
    scores = {"motion.flow", "aesthetic", "nsfw", "similarity", "similarity.spatial", "similarity.temporal"}
    scores |= {"caption_flaw"}
    assert_every_column(dataset, MEASURED | scores, {"spatial", "temporal", "merged"})
    rows = by_name(dataset)
    row, tiny = rows["a.mp4"], rows["tiny.mp4"]
    for column, name in {
        "motion_flow": "raft_small@local-",
        "embedding": "clip_vit_l14_openai@local-",
        "aesthetic": "laion_linear_vit_l14@local-",
        "caption_spatial": "coca_vit_l14@local-",
        "caption_temporal": "videoblip_opt_2_7b@local-",
        "caption_merged": "qwen2_5_1_5b@local-",
    }.items():
        assert row[f"{column}_model"].startswith(name)
    assert len(row["embedding"]) == 3 * 48
    vectors = np.array(row["embedding"], np.float32).reshape(3, 48)
    head = torch.load(tmp_path / "head.pth", weights_only=True)
    vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
    assert row["aesthetic"] == pytest.approx((vectors @ head["weight"].numpy().T + 1)[:, 0], abs=5e-3)
    assert fitted("paper", Snapshot(dataset))[1] == []
    captions = [row[column] for column in CAPTION_COLUMNS.values()]
    assert any(captions)
    assert (tiny["caption_spatial_error"], tiny["embedding_error"]) == ("too_small", "too_small")
    assert tiny["similarity_error"] == "no_caption"
    shard = str(dataset.storage.local("shards/default/000000.tar"))
    samples = {sample["__key__"]: sample for sample in webdataset.WebDataset(shard, shardshuffle=False)}
    sample = samples[row["clip_id"]]
    assert sample["txt"].decode() == next(text for text in captions[2:] + captions[:2] if text)
    written = json.loads(sample["json"])
    used = ("caption_spatial", "caption_temporal", "caption_merged")
    in_sample = {column: written[column] for column in CAPTION_COLUMNS.values() if column in written}
    assert in_sample == {column: row[column] for column in used}
    assert "embedding" not in written

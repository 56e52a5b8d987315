"""Models see the delivered image; a score of another crop is stale until `score` is asked."""

import base64
import shutil
import sys

import av
import cv2
import numpy as np
import pytest

import clipmill
from clipmill import Frames, scorer
from curation.clips.frames import ClipFrames
from curation.scorers.overlays.scorer import Overlays
from pipelines.catalog.dataset import Dataset
from pipelines.export.shards.write import export
from pipelines.trainers.run import Order, preview
from tests.chat_server import MODEL, ChatServer, serving
from tests.media import film_frames
from tests.pipelines.job.in_process import in_process

SMALL = {"preset": "none", "clips": {"min": "1 s", "max": "4 s"}, "shards": {"write": False}}
CROPS = {"decision": {"crop": "auto"}}
BAR_PX = 120


def write_video(path, frames):
    """Nearly lossless: CLIP notices compression, which differs with the bars."""
    with av.open(path, "w") as out:
        stream = out.add_stream("libx264", rate=25, options={"crf": "4", "preset": "veryfast"})
        stream.height, stream.width = frames[0].shape[:2]
        for frame in frames:
            out.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        out.mux(stream.encode())


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    """One shot at 640x272, and the same between bars, where the shared decode shows it smaller."""
    folder = tmp_path_factory.mktemp("cropped")
    frames = film_frames("bikes.mp4", 72)[32:]
    write_video(folder / "plain.mp4", frames)
    write_video(folder / "bars.mp4", [cv2.copyMakeBorder(each, BAR_PX, BAR_PX, 0, 0, 0) for each in frames])
    return folder


@pytest.fixture(autouse=True)
def here(monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    with in_process():
        yield


def shape(name, frames=None):
    return scorer(name=name, kind="vector", timeout_s=None, frames=frames)(lambda frames: frames.shape[1:3])


def image_size(jpeg):
    return cv2.imdecode(np.frombuffer(jpeg, np.uint8), cv2.IMREAD_COLOR).shape[:2]


def rows(out):
    """Of the clip with bars, and of the plain one."""
    return sorted(Dataset(str(out)).clips().to_pylist(), key=lambda row: row["source_uri"])


def warnings_of(out, decision):
    return [line for line in export(Dataset(str(out)), decision).get("warnings", []) if "stale" in line]


@pytest.mark.long
def test_scorers_get_the_crop_at_the_size_that_it_has_without_bars(videos, tmp_path):
    seen = [shape("keys"), shape("small", Frames(2, 128)), shape("other", Frames(5, 200))]
    whole = shape("whole", Frames(whole=True))
    clipmill.curate(videos, tmp_path, scorers=[*seen, whole], **SMALL, **CROPS)
    bars, plain = rows(tmp_path)
    _, top, width, height = map(int, bars["keys_scored_on"].split(","))
    assert (top, width, height) == pytest.approx((BAR_PX, 640, 272), abs=8)
    assert bars["keys"] == [height, width]
    assert (bars["small"][0], bars["other"][0]) == (plain["small"][0], plain["other"][0]) == (128, 200)
    assert (bars["whole"], "whole_scored_on" in bars) == ([480, 600], False)
    assert bars["motion_coarse_scored_on"] == bars["keys_scored_on"]
    assert bars["motion_coarse"] == pytest.approx(plain["motion_coarse"], rel=0.1)
    assert plain["keys_scored_on"] is plain["motion_coarse_scored_on"] is None
    assert not warnings_of(tmp_path, "default")


@pytest.mark.long
@pytest.mark.parametrize("video", [pytest.param(False, marks=pytest.mark.long), True])
def test_a_captioner_is_not_shown_the_bars(videos, tmp_path, video):
    with serving(ChatServer()) as server:
        chat = {"base_url": server.url, "model": MODEL, "frames": 2, "video": video}
        models = {"roles": {"caption_spatial": "chat", "caption_short": "chat"}, "chat": chat}
        clipmill.curate(videos / "bars.mp4", tmp_path, models=models, **SMALL, **CROPS)
    (row,) = rows(tmp_path)
    assert row["caption_spatial_scored_on"] == row["caption_short_scored_on"] == row["motion_coarse_scored_on"]
    for body in server.asked[-2:]:  # those before them tried the server out
        part = body["messages"][0]["content"][0]
        data = base64.b64decode(part[part["type"]]["url"].partition(",")[2])
        height, width = ClipFrames(data).rgb(None, 1000)[0].shape[1:3] if b"ftyp" in data[:12] else image_size(data)
        assert width / height == pytest.approx(640 / 272, rel=0.04)


@pytest.mark.long
def test_the_same_shot_with_and_without_bars_has_the_same_embedding(videos, tmp_path):
    def cosine():
        bars, plain = (np.reshape(row["embedding"], (3, -1)).astype(float) for row in rows(tmp_path))
        return ((bars * plain).sum(axis=1) / np.linalg.norm(bars, axis=1) / np.linalg.norm(plain, axis=1)).min()

    def nearest():
        return max(row["near_duplicate"] for row in rows(tmp_path))

    models = {"roles": {"similarity": "clip_vit_b32_openai"}}
    clips = clipmill.curate(videos, tmp_path, models=models, **SMALL)
    assert cosine() < 0.95
    before = nearest()
    clips.filter({"crop": "auto"}).save("cropped")
    clipmill.score(tmp_path, decision="cropped")
    assert rows(tmp_path)[0]["embedding_scored_on"] == f"0,{BAR_PX},640,272"
    assert cosine() > 0.98
    assert rows(tmp_path)[0]["embedding_scored_on"] in " ".join(row["nearest_by"] for row in rows(tmp_path))
    assert nearest() >= before


@pytest.fixture(scope="module")
def uncropped(videos, tmp_path_factory):
    """A job that does not crop, and a decision that does."""
    out = tmp_path_factory.mktemp("uncropped")
    with in_process():
        clipmill.curate(videos, out, **SMALL).filter({"crop": "auto"}).save("cropped")
    return out


@pytest.fixture
def out(uncropped, tmp_path):
    return shutil.copytree(uncropped, tmp_path / "out")


@pytest.mark.long
def test_stale_scores_are_reported_and_only_they_are_scored_again(videos, out):
    before = rows(out)
    assert not warnings_of(out, "default")
    (warning,) = warnings_of(out, "cropped")
    assert preview(Dataset(str(out)), Order("folder", "cropped", caption="none", trigger="bikes")).notes == [warning]
    assert "1 clip has stale scores" in warning
    assert f"`clipmill score {out} --decision cropped`" in warning
    clipmill.score(out, decision="cropped")
    bars, plain = rows(out)
    assert plain == before[1]
    changed = {name for name in bars if bars[name] != before[0][name]}
    assert "motion_coarse" in changed
    assert all(name.startswith(("motion_", "camera", "flow_")) for name in changed)
    assert not warnings_of(out, "cropped")
    assert warnings_of(out, "default")
    clipmill.score(out)
    assert rows(out)[0]["motion_coarse_scored_on"] is None
    assert rows(out)[0]["motion_coarse"] == pytest.approx(before[0]["motion_coarse"], rel=0.02)


@pytest.mark.long
def test_curate_leaves_stale_scores_alone(videos, out):
    before = rows(out)
    clipmill.curate(videos, out, **SMALL, **CROPS)
    assert rows(out) == before
    assert warnings_of(out, "default")


@pytest.mark.long
def test_scoring_later_gives_what_the_job_would_have(videos, out, tmp_path):
    brightness = scorer(name="brightness", timeout_s=None)(lambda frames: frames.mean())
    clipmill.score(out, scorers=[brightness], decision="cropped")
    clipmill.curate(videos, tmp_path / "at_once", scorers=[brightness], **SMALL, **CROPS)
    later, at_once = rows(out)[0], rows(tmp_path / "at_once")[0]
    for name in ("brightness", "motion_coarse"):
        assert later[name] == pytest.approx(at_once[name], rel=0.02)
        assert later[f"{name}_scored_on"] == at_once[f"{name}_scored_on"] is not None
    assert "adding --scorer for brightness" in warnings_of(out, "default")[0]


@pytest.mark.long
def test_a_rescored_rectangle_takes_the_scores_of_its_crop_along(out, monkeypatch):
    clipmill.score(out, decision="cropped")
    found = Overlays.score
    narrower = lambda self, clips: [each | {"clean_left": 0.1} for each in found(self, clips)]  # noqa: E731
    monkeypatch.setattr(Overlays, "score", narrower)
    monkeypatch.setattr(Overlays, "model", lambda self, column: "newer")
    clipmill.score(out, decision="cropped")
    assert [row["motion_coarse_scored_on"].split(",")[0] for row in rows(out)] == ["64", "64"]


@pytest.mark.long
def test_a_gate_sees_the_score_of_the_crop(videos, tmp_path):
    height = scorer(name="seen_height", timeout_s=None)(lambda frames: frames.shape[1])
    clipmill.curate(videos, tmp_path, scorers=[height], gates={"seen_height": {"max": 300}}, **SMALL, **CROPS)
    assert [row["gate"] for row in rows(tmp_path)] == [None, None]

"""Model stages: columns for good clips, a reason for each bad one, and models wired with real packaged weights."""

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from curation.clips.frames import ClipFrames
from curation.dataset.schema import CLIPS
from curation.errors import CannotDecode, CannotScore
from curation.scorers.captions.coca import CocaCaptioner
from curation.scorers.embedding.clip_embeddings import ClipSimilarity
from curation.scorers.flaws.scorer import Flaws
from curation.scorers.motion.dis_flow import DisMotion
from curation.scorers.niqe.measure import LiveNiqe
from curation.scorers.nsfw import OpenNsfw
from curation.scorers.text.watermark import watermark_columns
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Context
from tests.curation import tiny_open_clip
from tests.curation.clip_bytes import mp4
from tests.curation.inspected import key_frames
from tests.curation.scorers.loaded_models import Scorers
from tests.media import film_frames


@pytest.fixture(scope="module")
def shot() -> np.ndarray:
    return film_frames("bikes.mp4", 75)[30:75]


@pytest.fixture(scope="module")
def shot_bytes(shot: np.ndarray) -> bytes:
    return mp4(shot)


def clip(data: bytes, frames: np.ndarray, **row: Any) -> FinishedClip:
    size = dict(zip(("height", "width"), frames.shape[1:3], strict=True))
    return FinishedClip({"clip_id": "x", "duration_s": max(1, len(frames)) / 25, **size, **row}, data)


@pytest.fixture
def clips(shot: np.ndarray, shot_bytes: bytes) -> list[FinishedClip]:
    """Good, undecodable without frames, one frame, tiny, stopped by a gate."""
    tiny = np.zeros((30, 16, 16, 3), np.uint8)
    return [
        clip(shot_bytes, shot),
        clip(b"not a film", shot[:0]),
        clip(mp4(shot[:1]), shot[:1]),
        clip(mp4(tiny), tiny),
        clip(shot_bytes, shot, gate="motion.coarse"),
    ]


def assert_one_of_value_and_error(row: dict[str, Any], column: str) -> None:
    assert (row.get(column) is None) != (row.get(f"{column}_error") is None)
    assert row[f"{column}_model"]


def test_sampling_a_clip_gives_times_and_size(shot_bytes: bytes) -> None:
    frames, times = ClipFrames(shot_bytes).rgb(2.0, 96)
    assert frames.shape[1] == 96
    assert np.diff(times)[:-1] == pytest.approx(0.5, abs=0.03)  # the last one is what is left
    with pytest.raises(CannotDecode):
        ClipFrames(b"not a film").rgb(2.0, 96)


def test_flow_stage_scores_good_clips_and_says_why_not_the_others(clips: list[FinishedClip]) -> None:
    Scorers(flow=DisMotion()).run(clips)
    good, undecodable, one_frame, tiny, gated = (each.row for each in clips)
    assert good["motion_flow"] > 0.05
    assert "motion_flow_error" not in good
    assert undecodable["motion_flow_error"] == "not_a_video"
    assert one_frame["motion_flow_error"] == "too_short"
    assert tiny["motion_flow_error"] == "too_small"
    assert "motion_flow_model" not in gated
    for row in (good, undecodable, one_frame, tiny):
        assert_one_of_value_and_error(row, "motion_flow")


def test_flaws_are_columns_with_a_value_or_a_reason(clips: list[FinishedClip]) -> None:
    in_this_process(Task(Flaws(), Flaws.columns, {}), Context(), {}).run(clips)
    good, undecodable, one_frame, *_ = (each.row for each in clips)
    assert (good["black"], good["frozen"]) == (0.0, 0.0)
    assert one_frame["frozen_error"] == "too_short"
    assert undecodable["black_error"] == "not_a_video"
    for row in (good, undecodable, one_frame):
        for name in ("black", "frozen"):
            assert_one_of_value_and_error(row, name)


def test_image_stage_scores_good_clips_and_says_why_not_the_others(
    clips: list[FinishedClip], similarity: ClipSimilarity
) -> None:
    Scorers(similarity=similarity, quality=LiveNiqe(), nsfw=OpenNsfw()).run(clips)
    good, undecodable, _, tiny, gated = (each.row for each in clips)
    assert len(good["embedding"]) == 3 * 512
    assert len(good["nsfw"]) == len(good["niqe"]) == 3
    assert undecodable["nsfw_error"] == undecodable["niqe_error"] == undecodable["embedding_error"] == "not_a_video"
    assert tiny["nsfw_error"] == tiny["embedding_error"] == "too_small"
    assert tiny.get("embedding") is None
    assert "aesthetic" not in good  # NIQE is not what a rule on aesthetics means
    assert "nsfw_model" not in gated


def test_what_is_not_finite_is_an_error_and_no_value(clips: list[FinishedClip]) -> None:
    class Overflowing:
        name = "overflowing"

        def embed_images(self, frames: list[np.ndarray]) -> np.ndarray:
            return np.full((len(frames), 2), np.nan, np.float32)

        def score(self, frames: list[np.ndarray]) -> np.ndarray:
            return np.full(len(frames), np.inf, np.float32)

    Scorers(similarity=Overflowing(), quality=Overflowing()).run(clips)
    for column in ("embedding", "niqe"):
        assert_one_of_value_and_error(clips[0].row, column)
        assert clips[0].row[f"{column}_error"] == "non_finite"


def test_watermark_columns_are_a_value_or_a_reason(shot: np.ndarray) -> None:
    frames = [shot[0], shot[22], shot[44]]
    box = np.array([[20, 20], [120, 20], [120, 50], [20, 50]], np.float32)
    assert watermark_columns(frames, [[], [], []]) == {"watermark": 0.0}
    assert watermark_columns(frames[:1], [[box]]) == {"watermark_error": "too_short"}
    assert watermark_columns([shot[0]] * 3, [[box]] * 3) == {"watermark_error": "still"}


class Scripted:
    """A temporal captioner and a merger that answer what the test says."""

    name, frame_count, frame_short_side_px = "scripted", 4, 64

    def caption(self, clips: list[list[np.ndarray]]) -> list[str | CannotScore]:
        return ["a person walks past bicycles" if len(c) > 1 else CannotScore("too_short", "") for c in clips]


@pytest.mark.long
def test_caption_stage_captions_and_compares(
    clips: list[FinishedClip], similarity: ClipSimilarity, tmp_path: Path
) -> None:
    coca = CocaCaptioner(weights=[tiny_open_clip.folder(tmp_path / "coca", tiny_open_clip.COCA)], max_tokens=7)
    Scorers(caption_spatial=coca, caption_temporal=Scripted()).run(clips)
    Scorers(similarity=similarity, stored=["caption_spatial", "caption_temporal"]).run(clips)
    good, undecodable, one_frame, tiny, gated = (each.row for each in clips)
    for row in (good, undecodable, one_frame, tiny):
        assert_one_of_value_and_error(row, "caption_spatial")
        assert_one_of_value_and_error(row, "caption_temporal")
    assert good["caption_temporal"] == "a person walks past bicycles"
    expected = (
        similarity.embed_images(list(key_frames(clips[0]))).astype(np.float16)
        @ similarity.embed_texts([good["caption_temporal"]])[0]
    )
    assert good["similarity_temporal"] == pytest.approx(expected, abs=1e-6)
    assert good["similarity"] == good["similarity_spatial" if "caption_spatial" in good else "similarity_temporal"]
    assert undecodable["similarity_temporal_error"] == undecodable["similarity_error"] == "no_caption"
    assert tiny["caption_spatial_error"] == "too_small"
    assert "caption_spatial_model" not in gated


def test_the_columns_can_be_stored(clips: list[FinishedClip], similarity: ClipSimilarity) -> None:
    Scorers(caption_temporal=Scripted()).run(clips)
    Scorers(similarity=similarity, nsfw=OpenNsfw(), stored=["caption_temporal"]).run(clips)
    table = pa.Table.from_pylist([each.row for each in clips], schema=CLIPS)
    assert table["embedding"][0].as_py() == clips[0].row["embedding"]
    for each in clips:
        assert set(each.row) <= set(CLIPS.names)

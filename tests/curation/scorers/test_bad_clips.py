"""Clips that a model cannot take, for every model of the registry: an error in the row, never a number; and a GPU whose
memory is too small for the batch.

A new implementation fails here until it has a line in STAGES.
"""

import atexit
import copy
import io
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import av
import cv2
import numpy as np
import pytest
import torch

from curation.errors import CannotScore
from curation.scorers.faces import Faces
from curation.scoring.batching import Batches
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Context
from curation.weights.implementations import IMPLEMENTATIONS
from curation.weights.registry import choose, load
from pipelines.spec import parse_spec
from tests.chat_server import MODEL, ChatServer, serving
from tests.curation import tiny_language_model, tiny_open_clip, tiny_siglip, tiny_video_blip, tiny_vlm
from tests.curation.inspected import showing
from tests.curation.scorers.loaded_models import Scorers, text_scorer
from tests.curation.scorers.test_faces import with_two_faces
from tests.media import film_frames
from tests.sweeps import with_long

FRAMES = 20  # at 25 fps: two at 2 fps
SERVERS = ExitStack()
atexit.register(SERVERS.close)


def play(role: str, name: str, weights: Path | None = None) -> Any:
    wanted = {"implementation": name} | ({} if weights is None else {"weights": str(weights)})
    return load(choose("off", {role: wanted})[role])


@pytest.fixture(autouse=True)
def _little_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """RAFT brings every clip to one size; a ninth of it will do where no number is looked at. So will a few words."""
    monkeypatch.setattr("curation.scorers.learned_flow.raft.PIXELS", 128 * 300)
    monkeypatch.setattr("curation.scorers.captions.merge.MAX_WORDS", 4)


def raft(at: Path) -> Scorers:
    from torchvision.models.optical_flow import raft_small

    torch.manual_seed(0)
    torch.save(raft_small(weights=None).state_dict(), at / "raft.pth")
    found = play("flow", "raft_small", at / "raft.pth")
    found._updates = 2
    return Scorers(flow=found)


def craft(at: Path) -> Scorers:
    found = play("text", "craft")
    found._canvas_px = 32 * 32
    return text_scorer(found)


def clip(at: Path) -> Any:
    return play("similarity", "clip_vit_l14_openai", tiny_open_clip.folder(at / "clip", tiny_open_clip.CLIP))


def coca(at: Path) -> Any:
    found = play("caption_spatial", "coca_vit_l14", tiny_open_clip.folder(at / "coca", tiny_open_clip.COCA))
    found._max_tokens = 8
    return found


def video_blip(at: Path) -> Any:
    return play("caption_temporal", "videoblip_opt_2_7b", tiny_video_blip.folder(at / "videoblip", "opt"))


def aesthetic(at: Path) -> Scorers:
    torch.manual_seed(0)
    torch.save({"weight": torch.randn(1, 48), "bias": torch.ones(1)}, at / "head.pth")
    return Scorers(similarity=clip(at), aesthetic=play("aesthetic", "laion_linear_vit_l14", at / "head.pth"))


class Writer:
    """A captioner of frames or of clips that can read and write, which small random checkpoints cannot."""

    name, frame_count, frame_short_side_px = "writer", 4, 64

    def __init__(self, words: str) -> None:
        self._words = words

    def caption(self, shown: Sequence[Any]) -> list[str | CannotScore]:
        return [self._words if min(np.shape(each)[-3:-1]) >= 32 else CannotScore("too_small", "") for each in shown]


def merged(at: Path) -> Scorers:
    merger = play("caption_merge", "smollm2_135m_bf16", tiny_language_model.folder(at / "llm"))
    return Scorers(caption_spatial=Writer("w1 w2 w3 w4"), caption_temporal=Writer("w9 w8 w7"), caption_merge=merger)


def served(role: str) -> Any:
    """What plays a role by asking a small server, which runs until the tests end."""
    server = SERVERS.enter_context(serving(ChatServer()))
    chat = {"base_url": server.url, "model": MODEL, "frames": 4, "size": 64}
    data = {"input": {"uris": ["films"]}, "models": {"roles": {role: "chat", "caption_spatial": "chat"}, "chat": chat}}
    return load(parse_spec(data, "test").choices()[role])


def faces(at: Path) -> Any:
    model, scorer = with_two_faces(), Faces()
    (at / "yunet.onnx").touch()
    choices = choose("off", {"faces": {"implementation": "yunet", "weights": str(at / "yunet.onnx")}})
    task = Task(scorer, tuple(scorer.columns), choices)
    with mock.patch.object(Faces, "load_role", return_value=model):
        return in_this_process(task, Context(), {})


STAGES: dict[str, Callable[[Path], Scorers]] = {
    "curation.scorers.faces:YuNet": faces,
    "curation.scorers.text.text_area:CraftTextArea": craft,
    "curation.scorers.text.text_area:PPOCRTextArea": lambda at: text_scorer(play("text", "ppocr")),
    "curation.scorers.text.fast_text:FastTextArea": lambda at: text_scorer(play("text", "fast")),
    "curation.scorers.learned_flow.raft:RaftMotion": raft,
    "curation.scorers.motion.dis_flow:DisMotion": lambda at: Scorers(flow=play("flow", "dis")),
    "curation.scorers.motion.farneback_torch:FarnebackTorchMotion": lambda at: Scorers(
        flow=play("flow", "farneback_torch")
    ),
    "curation.scorers.embedding.clip_embeddings:ClipSimilarity": lambda at: Scorers(similarity=clip(at)),
    "curation.scorers.embedding.siglip:Siglip": lambda at: Scorers(
        similarity=play("similarity", "siglip2_b16", tiny_siglip.folder(at))
    ),
    "curation.scorers.niqe.measure:LiveNiqe": lambda at: Scorers(quality=play("quality", "niqe")),
    "curation.scorers.aesthetic:LaionAesthetic": aesthetic,
    "curation.scorers.nsfw:OpenNsfw": lambda at: Scorers(nsfw=play("nsfw", "open_nsfw")),
    "curation.scorers.captions.coca:CocaCaptioner": lambda at: Scorers(caption_spatial=coca(at)),
    "curation.scorers.captions.videoblip:VideoBlipCaptioner": lambda at: Scorers(caption_temporal=video_blip(at)),
    "curation.scorers.captions.local:LocalCaptioner": lambda at: Scorers(
        caption_short=play("caption_short", "smolvlm2_500m", tiny_vlm.smolvlm(at))
    ),
    "curation.scorers.nsfw:_Classifier": lambda at: Scorers(
        nsfw=play("nsfw", "falconsai_vit", tiny_vlm.classifier(at, "normal", "nsfw"))
    ),
    "curation.scorers.captions.merge:ClipMerger": lambda at: Scorers(
        caption_spatial=Writer("a brown dog"),
        caption_temporal=Writer("it runs away"),
        caption_merge=play("caption_merge", "clip_select", tiny_open_clip.folder(at, tiny_open_clip.CLIP)),
    ),
    "curation.scorers.captions.merge:CaptionMerger": merged,
    "curation.scorers.captions.chat:ChatCaptioner": lambda at: Scorers(caption_short=served("caption_short")),
    "curation.scorers.captions.chat:ChatMerger": lambda at: Scorers(
        caption_spatial=Writer("a brown dog"),
        caption_temporal=Writer("it runs away"),
        caption_merge=served("caption_merge"),
    ),
}
OF_FRAMES = [of_role for role, of_role in IMPLEMENTATIONS.items() if role not in ("speech", "transcript")]
EVERY = {each.loads: each for of_role in OF_FRAMES for each in of_role.values()}

UNDECODABLE, STAMP, ONE_FRAME, STRIP, ONLY_KEY_FRAMES = range(5)
REASONS: dict[str, dict[int, str]] = {
    "motion_flow": {
        UNDECODABLE: "not_a_video",
        STAMP: "too_small",
        ONE_FRAME: "too_short",
        ONLY_KEY_FRAMES: "not_a_video",
    },
    "caption_temporal": {
        UNDECODABLE: "not_a_video",
        STAMP: "too_small",
        ONE_FRAME: "too_short",
        ONLY_KEY_FRAMES: "not_a_video",
    },
    "caption_merged": {UNDECODABLE: "not_a_video", STAMP: "no_caption"},
    "caption_short": {UNDECODABLE: "not_a_video", STAMP: "too_small", ONLY_KEY_FRAMES: "not_a_video"},
    "aesthetic": {UNDECODABLE: "no_embedding", STAMP: "no_embedding"},
    "watermark": {UNDECODABLE: "not_a_video", STAMP: "too_small", ONE_FRAME: "too_short"},
    "niqe": {UNDECODABLE: "not_a_video", STAMP: "too_small", STRIP: "too_small"},
}
"""Of the columns whose reasons are not those of all others, which look at single frames."""
OTHERS = {UNDECODABLE: "not_a_video", STAMP: "too_small"}
SCRIBBLE = ("degenerate_caption", "empty_caption", "flawed_caption")
"""What small random checkpoints may write about any clip."""


def finished(frames: Sequence[np.ndarray]) -> FinishedClip:
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4") as out:
        stream = out.add_stream("libx264", rate=25, options={"preset": "veryfast"})
        stream.height, stream.width, stream.pix_fmt = *frames[0].shape[:2], "yuv420p"
        for frame in frames:
            out.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        out.mux(stream.encode())
    return FinishedClip({"clip_id": "x", "duration_s": len(frames) / 25}, buffer.getvalue())


@pytest.fixture(scope="module")
def stage_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Scorers]:
    """The stage with a model, which is loaded once for both tests."""
    return cache(lambda loads: STAGES[loads](tmp_path_factory.mktemp("weights")))


@pytest.fixture(scope="module")
def shot() -> list[np.ndarray]:
    return list(film_frames("bikes.mp4", 40 + FRAMES)[40:])


@pytest.fixture(scope="module")
def odd_clips(shot: list[np.ndarray]) -> list[FinishedClip]:
    """As UNDECODABLE and the others say, and one that every model can take."""
    single = finished(resized(shot[:1], 192, 192))
    return [
        FinishedClip({"clip_id": "x", "duration_s": 1.0}, b"not a film"),
        finished(resized(shot, 16, 16)),
        showing(single.row, resized(shot[:1], 192, 192), single.data),
        finished(resized(shot, 256, 64)),
        showing({"clip_id": "x", "duration_s": 1.0}, resized(shot[::9], 192, 192), b"not a film"),
        finished(resized(shot, 192, 192)),
    ]


def resized(shot: Sequence[np.ndarray], width: int, height: int) -> list[np.ndarray]:
    return [cv2.resize(frame, (width, height), interpolation=cv2.INTER_AREA) for frame in shot]


def test_every_model_of_the_registry_is_here() -> None:
    assert STAGES.keys() == EVERY.keys()


@pytest.mark.parametrize(
    "loads",
    with_long(
        STAGES,
        "curation.scorers.text.text_area:CraftTextArea",
        "curation.scorers.captions.local:LocalCaptioner",
    ),
)
def test_what_a_model_cannot_take_is_an_error_and_never_a_number(
    loads: str, odd_clips: list[FinishedClip], stage_of: Callable[[str], Scorers]
) -> None:
    stage, clips = stage_of(loads), copy.deepcopy(odd_clips)
    stage.run(clips)
    for column, model in stage.models.items():
        if column == "caption_flaw":  # no model's
            continue
        expected = REASONS.get(column, OTHERS)
        if model == "writer":
            expected = OTHERS if column == "caption_spatial" else OTHERS | {ONLY_KEY_FRAMES: "not_a_video"}
        for k, each in enumerate(clips):
            value, error = each.row.get(column), each.row.get(f"{column}_error")
            assert (value is None) != (error is None), column
            assert error == expected.get(k) or str(error).startswith(SCRIBBLE), column
            assert each.row[f"{column}_model"] == model
            numbers = value if isinstance(value, list) else [value]
            assert all(math.isfinite(number) for number in numbers if isinstance(number, float)), column


@pytest.mark.parametrize(
    "loads",
    with_long(
        [name for name, each in EVERY.items() if each.gpu and each.role != "aesthetic"],
        "curation.scorers.captions.local:LocalCaptioner",
    ),
)
def test_out_of_gpu_memory_halves_the_batch_says_so_and_changes_no_score(
    loads: str,
    shot: list[np.ndarray],
    stage_of: Callable[[str], Scorers],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    stage = stage_of(loads)
    small = resized(shot, 160, 68)
    plenty = [finished(small), finished(small[:15])]
    scarce = copy.deepcopy(plenty)  # x264 does not give the same bytes twice
    stage.run(plenty)
    roomy = Batches.map

    def cramped(self: Batches, call: Callable[[Any], Any], items: Sequence[Any], *most: Any) -> list[Any]:
        def one(batch: Sequence[Any]) -> Any:
            if len(batch) > 1:
                raise torch.cuda.OutOfMemoryError("no room")
            return call(batch)

        return roomy(self, one, items, *most)

    monkeypatch.setattr(Batches, "map", cramped)
    with caplog.at_level(logging.WARNING, logger="curation"):
        stage.run(scarce)
    assert "out of GPU memory with a batch of" in caplog.text
    for one, other in zip(plenty, scarce, strict=True):
        assert one.row.keys() == other.row.keys()
        for name, value in one.row.items():
            same = other.row[name]
            assert value == same or np.allclose(value, same, atol=2e-3), name

"""Every model that can use a GPU takes its CUDA branches on a simulated one, and agrees with the CPU."""

import threading
from pathlib import Path
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch

from curation.scorers.text.finder import TextFinder
from curation.weights import registry
from tests.curation import tiny_language_model, tiny_open_clip, tiny_video_blip, tiny_vlm
from tests.simulated_cuda import simulated_cuda

SCENE = cv2.resize(np.random.default_rng(0).integers(0, 128, (12, 20, 3), np.uint8), (100, 64))
cv2.putText(SCENE, "TEXT", (14, 42), cv2.FONT_HERSHEY_SIMPLEX, 0.8, (255, 255, 255), 2)
FRAMES = [SCENE[:, :96].copy(), SCENE[:, 4:].copy()]
TEXTS = ("a dog sits on the grass", "a dog runs after a ball")
ASK = {
    "flow": lambda model: model.score(np.stack(FRAMES), np.array([0.0, 0.5])).score,
    "text": lambda model: model.ratio(FRAMES[:1]),
    "similarity": lambda model: np.concatenate([model.embed_images(FRAMES), model.embed_texts(TEXTS)]),
    "caption_spatial": lambda model: model.caption(FRAMES[:1]),
    "caption_temporal": lambda model: model.caption([FRAMES]),
    "caption_merge": lambda model: model.merge([TEXTS]),
}


def raft(path):
    from torchvision.models.optical_flow import raft_small

    torch.save(raft_small().state_dict(), path)
    return path


def choice_of(role, name, write_weights, folder):
    torch.manual_seed(0)
    weights = {"weights": str(write_weights(folder / "weights"))} if write_weights else {}
    return registry.choose("off", {role: {"implementation": name, **weights}})[role]


def test_the_simulation_refuses_what_cuda_refuses():
    with simulated_cuda():
        layer = torch.nn.Linear(2, 2).requires_grad_(False).to("cuda")
        with pytest.raises(AssertionError, match="on cuda and on the CPU"):
            layer(torch.ones(2))
        with pytest.raises(AssertionError, match="numpy"):
            layer(torch.ones(2, device=layer.weight.device)).numpy()


@pytest.mark.parametrize(
    ("role", "name", "weights", "options", "dtype"),
    [
        ("flow", "farneback_torch", None, {}, torch.float32),
        ("flow", "raft_small", raft, {"pixels": 1, "updates": 1}, torch.bfloat16),
        ("text", "craft_all", None, {}, torch.bfloat16),
        (
            "similarity",
            "clip_vit_b32_openai",
            lambda at: tiny_open_clip.folder(at, tiny_open_clip.CLIP),
            {},
            torch.bfloat16,
        ),
    ],
)
def test_scores_agree_with_the_cpu(tmp_path, role, name, weights, options, dtype):
    choice = choice_of(role, name, weights, tmp_path)
    on_cpu = ASK[role](registry.load(choice, **options))
    with simulated_cuda() as dtypes:
        on_gpu = ASK[role](registry.load(choice, device="cuda", **options))
    assert dtype in dtypes
    tolerance = 0.15 if role == "text" else 0.05  # a box grows in steps of 2 px, and this one is 23 px high
    assert np.linalg.norm(on_gpu - on_cpu) < tolerance * np.linalg.norm(on_cpu)


@pytest.mark.parametrize(
    ("role", "name", "weights", "dtype"),
    [
        pytest.param(
            "caption_spatial",
            "coca_vit_l14",
            lambda at: tiny_open_clip.folder(at, tiny_open_clip.COCA),
            torch.bfloat16,
            marks=pytest.mark.long,
        ),
        ("caption_temporal", "videoblip_opt_2_7b", lambda at: tiny_video_blip.folder(at, "opt"), torch.bfloat16),
        ("caption_temporal", "videoblip_flan_t5_xl", lambda at: tiny_video_blip.folder(at, "t5"), torch.bfloat16),
        pytest.param(
            "caption_merge", "qwen2_5_1_5b", tiny_language_model.folder, torch.bfloat16, marks=pytest.mark.long
        ),
        ("caption_spatial", "smolvlm2_500m", tiny_vlm.smolvlm, torch.float16),  # a card older than Ampere
        ("caption_temporal", "qwen3_vl_8b", tiny_vlm.qwen3_vl, torch.bfloat16),
    ],
)
def test_captioners_generate_in_half_precision(tmp_path, role, name, weights, dtype):
    choice = choice_of(role, name, weights, tmp_path)
    with simulated_cuda(bf16=dtype == torch.bfloat16) as dtypes:
        model = registry.load(choice, device="cuda")
        (answer,) = ASK[role](model)
    assert weights in (tiny_vlm.smolvlm, tiny_vlm.qwen3_vl) or model._batches.size == 64
    assert {dtype, torch.long} <= dtypes
    assert not isinstance(answer, Exception) or answer.reason.endswith("_caption")  # random weights write nonsense


@pytest.mark.parametrize(
    ("role", "name", "weights", "options", "dtype"),
    [
        ("flow", "raft_small", raft, {"pixels": 1, "updates": 1}, torch.float32),
        (
            "similarity",
            "clip_vit_b32_openai",
            lambda at: tiny_open_clip.folder(at, tiny_open_clip.CLIP),
            {},
            torch.half,
        ),
        ("caption_temporal", "videoblip_opt_2_7b", lambda at: tiny_video_blip.folder(at, "opt"), {}, torch.half),
    ],
)
def test_a_card_without_bfloat16_never_gets_it(tmp_path, role, name, weights, options, dtype):
    with simulated_cuda(bf16=False) as dtypes:
        ASK[role](registry.load(choice_of(role, name, weights, tmp_path), device="cuda", **options))
    assert dtype in dtypes
    assert torch.bfloat16 not in dtypes


def test_only_one_function_chooses_bfloat16_for_a_scorer():
    scorers = Path(registry.__file__).parents[1] / "scorers"
    assert not [path.name for path in scorers.rglob("*.py") if "torch.bfloat16" in path.read_text()]


def test_text_of_several_batches_is_measured_side_by_side_and_stays_in_order():
    both_at_work = threading.Barrier(2, timeout=60)

    def detect(frames):
        both_at_work.wait()
        return [[np.float32([[0, 0], [frame[0, 0, 0], 0], [frame[0, 0, 0], 31], [0, 31]])] for frame in frames]

    clips = [[np.full((32, 64, 3), width, np.uint8)] * 3 for width in range(1, 9)]
    finder = TextFinder(SimpleNamespace(name="by colour", detect=detect), batch=6, threads=2)
    areas = [columns["text_area"] for columns in finder.columns(clips, [{}] * len(clips))]
    assert areas == [[(width + 1) / 64] * 3 for width in range(1, 9)]

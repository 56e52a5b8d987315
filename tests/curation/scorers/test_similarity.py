"""Similarity and aesthetics: CLIP's numbers equal open_clip's, heads in both published formats."""

import shutil
import sys
import zipfile
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image

from curation.errors import CannotScore
from curation.scorers.aesthetic import LaionAesthetic
from curation.scorers.embedding.clip_embeddings import ClipSimilarity, preprocess
from curation.weights.packaged import WeightsUnavailable
from tests.curation import tiny_open_clip
from tests.curation.scorers import torchscript_archives
from tests.media import film_frames

TEXTS = ["a bicycle in a street", "a cartoon rabbit on a meadow", ""]


@pytest.fixture(scope="module")
def frames() -> list[np.ndarray]:
    return [
        film_frames("bikes.mp4", 1)[0],
        film_frames("bigbuckbunny.mp4", 1)[0],
        film_frames("carphone_pristine.mp4", 1)[0],
    ]


@pytest.fixture(scope="module")
def published(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tiny_open_clip.folder(tmp_path_factory.mktemp("clip") / "model", tiny_open_clip.CLIP)


@pytest.mark.parametrize("safe", [True, False], ids=["safetensors", "bin"])
def test_clip_equals_open_clip_on_the_same_weights(tmp_path: Path, frames: list[np.ndarray], safe: bool) -> None:
    import open_clip

    path = tiny_open_clip.folder(tmp_path / "model", tiny_open_clip.CLIP, safe=safe)
    reference, preprocess = open_clip.create_model_from_pretrained(f"local-dir:{path}")
    reference.eval()
    clip = ClipSimilarity(weights=[path], batch=2)
    with torch.inference_mode():
        pictures = torch.stack([preprocess(Image.fromarray(frame)) for frame in frames])
        images = reference.encode_image(pictures, normalize=True).numpy()
        texts = reference.encode_text(open_clip.tokenize(TEXTS), normalize=True).numpy()
    assert np.abs(clip.embed_texts(TEXTS) - texts).max() < 1e-5
    assert np.abs(clip.embed_images(frames) - images).max() < 5e-3  # 8-bit rounding of the bicubic
    assert clip.dimension == 48
    assert np.allclose(np.linalg.norm(clip.embed_images(frames), axis=1), 1, atol=1e-5)


def test_preprocessing_equals_open_clips(published: Path, frames: list[np.ndarray]) -> None:
    import open_clip

    _, preprocess = open_clip.create_model_from_pretrained(f"local-dir:{published}")
    clip = ClipSimilarity(weights=[published])
    for frame in [*frames, np.ascontiguousarray(frames[0][:, :100])]:
        found = clip._pictures(frame)[0].numpy()
        expected = preprocess(Image.fromarray(frame)).numpy()
        assert np.abs(found - expected).max() < 1.5 / 255 / 0.26  # a grey level, here and there
        assert np.abs(found - expected).mean() < 0.05 / 255 / 0.26


def test_preprocessing_reduces_a_film_of_three_to_two_to_the_same_width() -> None:
    import open_clip

    noise = np.random.default_rng(0).integers(0, 256, (480, 720, 3)).astype(np.uint8)
    mean, std = (0.5, 0.5, 0.5), (0.5, 0.5, 0.5)
    expected = open_clip.image_transform(336, is_train=False, mean=mean, std=std, resize_mode="shortest")
    found = preprocess(noise, 336, mean, std, "cpu")[0].numpy()  # in floating point 720 * (336 / 480) is below 504
    assert np.abs(found - expected(Image.fromarray(noise)).numpy()).mean() < 0.5 / 255 / 0.5


def test_weights_run_no_code(tmp_path: Path, published: Path) -> None:
    import open_clip

    open_clip.add_model_config(_config(tmp_path, "tiny-clip"))
    with zipfile.ZipFile(tmp_path / "ViT.pt", "w") as archive:
        archive.writestr("ViT/constants.pkl", b"")
        archive.writestr("ViT/data.pkl", f"cos\nmkdir\n(V{tmp_path / 'was-run'}\ntR.")
    with pytest.raises(WeightsUnavailable, match="does not hold the weights"):
        ClipSimilarity(weights=[tmp_path / "ViT.pt"], architecture="tiny-clip")
    assert not (tmp_path / "was-run").exists()

    config = shutil.copytree(published, tmp_path / "model") / "open_clip_config.json"
    asking = '"text_cfg": {"tokenizer_kwargs": {"trust_remote_code": true}, '
    config.write_text(config.read_text().replace('"text_cfg": {', asking))
    with pytest.raises(WeightsUnavailable, match="asks to run its own code"):
        ClipSimilarity(weights=[config.parent])


@pytest.mark.parametrize("how", ["scripted", "traced"])
def test_clip_reads_a_torchscript_archive_as_openai_publishes(tmp_path: Path, published: Path, how: str) -> None:
    import open_clip

    reference = torchscript_archives.with_known_weights(published)
    open_clip.add_model_config(_config(tmp_path, "tiny-clip"))
    (tmp_path / "ViT.pt").write_bytes(torchscript_archives.stored(how))
    clip = ClipSimilarity(weights=[tmp_path / "ViT.pt"], architecture="tiny-clip")
    with torch.inference_mode():
        expected = reference.encode_text(open_clip.tokenize(TEXTS), normalize=True).numpy()
    assert np.abs(clip.embed_texts(TEXTS) - expected).max() < 2e-3  # the archive holds half precision


def _config(folder: Path, name: str) -> Path:
    import json

    path = folder / f"{name}.json"
    path.write_text(json.dumps(tiny_open_clip.CLIP))
    return path


def test_clip_refuses_weights_of_another_architecture(published: Path) -> None:
    with pytest.raises(WeightsUnavailable, match="does not hold the weights of open_clip's ViT-B-32"):
        ClipSimilarity(weights=[published / "open_clip_model.safetensors"], architecture="ViT-B-32")


def test_clip_refuses_a_folder_without_weights(tmp_path: Path) -> None:
    with pytest.raises(WeightsUnavailable, match="not a model folder of open_clip"):
        ClipSimilarity(weights=[tmp_path])


def test_a_stamp_is_refused_and_a_strip_is_taken(published: Path) -> None:
    clip = ClipSimilarity(weights=[published])
    with pytest.raises(CannotScore) as caught:
        clip.embed_images([np.zeros((16, 16, 3), np.uint8)])
    assert caught.value.reason == "too_small"
    assert np.isfinite(clip.embed_images([np.zeros((64, 256, 3), np.uint8)])).all()


def linear_head(path: Path, dimension: int) -> torch.nn.Linear:
    torch.manual_seed(1)
    head = torch.nn.Linear(dimension, 1)
    torch.save(head.state_dict(), path)
    return head


@pytest.mark.parametrize("dimension", [512, 768])
def test_linear_head_in_its_published_format(tmp_path: Path, dimension: int) -> None:
    head = linear_head(tmp_path / "sa_0_4.pth", dimension)
    values = np.random.default_rng(0).normal(size=(5, dimension)).astype(np.float32)
    expected = head(torch.nn.functional.normalize(torch.from_numpy(values), dim=-1))[:, 0].detach().numpy()
    found = LaionAesthetic(weights=[tmp_path / "sa_0_4.pth"])
    assert found.score(values) == pytest.approx(expected, abs=1e-5)
    assert found.score(values.astype(np.float16)) == pytest.approx(expected, abs=2e-3)
    assert found.name.startswith(f"laion_linear_{dimension}d@")


def test_mlp_head_in_its_published_format(tmp_path: Path) -> None:
    torch.manual_seed(1)
    layers = torch.nn.Sequential(
        torch.nn.Linear(768, 1024),
        torch.nn.Dropout(0.2),
        torch.nn.Linear(1024, 128),
        torch.nn.Dropout(0.2),
        torch.nn.Linear(128, 64),
        torch.nn.Dropout(0.1),
        torch.nn.Linear(64, 16),
        torch.nn.Linear(16, 1),
    ).eval()
    torch.save({f"layers.{k}": v for k, v in layers.state_dict().items()}, tmp_path / "mlp.pth")
    values = torch.nn.functional.normalize(torch.randn(4, 768), dim=-1)
    found = LaionAesthetic(weights=[tmp_path / "mlp.pth"])
    assert found.score(values.numpy()) == pytest.approx(layers(values)[:, 0].detach().numpy(), abs=1e-5)
    assert found.name.startswith("laion_mlp_768d@")


def test_a_head_refuses_embeddings_of_another_model(tmp_path: Path) -> None:
    linear_head(tmp_path / "head.pth", 768)
    with pytest.raises(ValueError, match="length 768"):
        LaionAesthetic(weights=[tmp_path / "head.pth"]).score(np.zeros((2, 512), np.float32))


def test_a_head_refuses_another_file(tmp_path: Path) -> None:
    torch.save({"fc.weight": torch.zeros(1, 4)}, tmp_path / "head.pth")
    with pytest.raises(WeightsUnavailable, match="neither LAION's linear head nor its MLP"):
        LaionAesthetic(weights=[tmp_path / "head.pth"])


def test_reading_weights_never_runs_code_from_them(tmp_path: Path) -> None:
    class Attack:
        def __reduce__(self) -> tuple:
            return (sys.exit, (3,))

    torch.save({"weight": Attack()}, tmp_path / "head.pth")
    with pytest.raises(WeightsUnavailable, match="is not a file of weights"):
        LaionAesthetic(weights=[tmp_path / "head.pth"])

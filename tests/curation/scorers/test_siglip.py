"""SigLIP 2 as the model of the role `similarity`."""

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file

from curation.scorers.duplicates.groups import threshold_of
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import choose, load, name_of
from tests.curation import tiny_siglip
from tests.large_models import pull
from tests.media import film_frames

pytestmark = pytest.mark.quick


def siglip(**how):
    return choose("off", {"similarity": {"implementation": "siglip2_b16", **how}})["similarity"]


@pytest.fixture
def weights(tmp_path):
    return tiny_siglip.folder(tmp_path)


def test_it_sees_the_edges_of_a_wide_frame_and_ignores_case(weights):
    model = load(siglip(weights=str(weights)))
    frame = np.zeros((64, 256, 3), np.uint8)
    marked = frame.copy()
    marked[:, :32] = 255
    plain, other = model.embed_images([frame, marked])
    assert plain @ plain == pytest.approx(1, abs=1e-5)
    assert plain @ other < 0.999
    dog, shouted, cat = model.embed_texts(["a dog", "A DOG", "a cat " * 20])
    assert np.allclose(dog, shouted, atol=1e-6)
    assert not np.allclose(dog, cat, atol=1e-3)
    assert threshold_of(model.name) == 0.93


def test_weights_that_lack_a_layer_are_refused(weights):
    tensors = load_file(weights / "model.safetensors")
    save_file({name: each for name, each in tensors.items() if "head" not in name}, weights / "model.safetensors")
    with pytest.raises(WeightsUnavailable, match=r"does not hold a SigLIP model: it lacks .*head"):
        load(siglip(weights=str(weights))).embed_texts(["a dog"])


@pytest.mark.long
def test_the_published_model_agrees_with_transformers_and_tells_shots_apart():
    from transformers import SiglipImageProcessor, SiglipModel

    pull("similarity", "siglip2_b16")
    choice = siglip()
    frames = [film_frames(name, 2, step=10)[1] for name in ("bigbuckbunny.mp4", "carphone_pristine.mp4")]
    model = load(choice)
    images = model.embed_images(frames)
    texts = model.embed_texts(["a cartoon rabbit on a meadow", "a young man with a bow tie"])
    assert (texts @ images.T).argmax(axis=1).tolist() == [0, 1]
    assert model.name == name_of(choice) == "siglip2_b16@75de2d55ec2d"
    pixels = SiglipImageProcessor(resample=2)(frames, return_tensors="pt")["pixel_values"]
    with torch.inference_mode():
        exact = SiglipModel.from_pretrained(choice.weights[0].path()).vision_model(pixels).pooler_output
    assert (torch.nn.functional.normalize(exact).numpy() * images).sum(axis=1).min() > 0.99

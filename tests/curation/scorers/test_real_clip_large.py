"""The paper's CLIP ViT-L/14 and LAION's heads with their published weights, against their publishers' arithmetic."""

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn

from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import choose, load
from tests.large_models import pull
from tests.media import film_frames

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]

CLIP = "clip_vit_l14_openai"
TEXTS = ["a taxi in a row of black cars", "a cartoon rabbit on a meadow", "a young man with a bow tie"]


@pytest.fixture(scope="module")
def embeddings():
    """Ours and open_clip's, each of three real frames and of their captions."""
    import open_clip

    pull("similarity", CLIP)
    choice = choose("off", {"similarity": {"implementation": CLIP}})["similarity"]
    frames = [film_frames(name, 6, step=10)[5] for name in ("bikes.mp4", "bigbuckbunny.mp4", "carphone_pristine.mp4")]
    clip = load(choice)
    ours = clip.embed_images(frames), clip.embed_texts(TEXTS)
    model, _, prepare = open_clip.create_model_and_transforms(f"local-dir:{choice.weights[0].path()}")
    with torch.no_grad():
        images = model.eval().encode_image(torch.stack([prepare(Image.fromarray(each)) for each in frames]), True)
        return ours, (images.numpy(), model.encode_text(open_clip.tokenize(TEXTS), True).numpy())


def test_embeddings_are_those_of_open_clip(embeddings):
    (images, texts), (their_images, their_texts) = embeddings
    assert (images * their_images).sum(axis=1).min() > 0.998  # PIL resizes differently
    assert np.abs(texts - their_texts).max() < 1e-4
    assert (images @ texts.T).argmax(axis=1).tolist() == [0, 1, 2]


def improved_head():
    layers = [nn.Linear(768, 1024), nn.Dropout(), nn.Linear(1024, 128), nn.Dropout(), nn.Linear(128, 64), nn.Dropout()]
    return nn.ModuleDict({"layers": nn.Sequential(*layers, nn.Linear(64, 16), nn.Linear(16, 1))})


@pytest.mark.parametrize("name", ["laion_linear_vit_l14", "laion_mlp_vit_l14"])
def test_aesthetic_scores_are_those_of_laions_own_networks(embeddings, name):
    roles = {"similarity": {"implementation": CLIP}, "aesthetic": {"implementation": name}}
    choice = choose("off", roles)["aesthetic"]
    try:
        path = choice.weights[0].path()
    except WeightsUnavailable:
        pytest.skip(f"run clipmill models pull --role aesthetic --implementation {name}")
    head = nn.Linear(768, 1) if "linear" in name else improved_head()
    head.load_state_dict(torch.load(path, "cpu", weights_only=True))
    (images, _), (their_images, _) = embeddings
    with torch.no_grad():
        theirs = getattr(head.eval(), "layers", head)(torch.from_numpy(their_images))[:, 0].numpy()
    assert np.abs(load(choice).score(their_images) - theirs).max() < 1e-4
    assert np.abs(load(choice).score(images) - theirs).max() < 0.05

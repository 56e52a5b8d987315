"""OpenAI's CLIP ViT-B/32 on real films: each is nearest to what it shows, and copies of a shot are told from others."""

import cv2
import numpy as np
import pytest

from curation.scorers.duplicates.groups import clip_vectors, threshold_of
from curation.scorers.embedding.clip_embeddings import ClipSimilarity, caption_similarity, load_open_clip
from curation.weights.registry import choose, load, name_of
from tests.media import film_frames

CHOICE = choose("off", {"similarity": {"implementation": "clip_vit_b32_openai"}})["similarity"]
SHOWN = [
    "a taxi in a row of black cars",
    "a wide street with cars and old houses behind a fence",
    "an old bicycle at the wall of a house",
    "a cartoon rabbit on a meadow",
    "a young man with a bow tie",
]


@pytest.fixture(scope="module")
def clip() -> ClipSimilarity:
    found: ClipSimilarity = load(CHOICE)
    return found


@pytest.fixture(scope="module")
def vectors(clip: ClipSimilarity) -> np.ndarray:
    """Of a shot for each of these sentences, and of a copy of the first, smaller and without its edges.

    By one frame each: three of them look alike.
    """
    street = film_frames("bikes.mp4", 23, step=10)
    others = [film_frames(name, 2, step=10)[1] for name in ("bigbuckbunny.mp4", "carphone_pristine.mp4")]
    copy = cv2.resize(street[5][:, 8:-8], (352, 160), interpolation=cv2.INTER_AREA)
    shown = [street[5], street[15], street[22], *others, copy]
    return clip_vectors(clip.embed_images(shown)[:, None])


@pytest.mark.long
def test_a_sentence_is_nearest_to_the_shot_that_it_tells_of(clip: ClipSimilarity, vectors: np.ndarray) -> None:
    likeness = caption_similarity(vectors[:5], clip.embed_texts(SHOWN))
    assert likeness.argmax(axis=1).tolist() == [0, 1, 2, 3, 4]
    assert clip.name == name_of(CHOICE) == "clip_vit_b32_openai@de907cd04b6f"


def test_a_copy_of_a_shot_is_a_near_duplicate_and_another_shot_is_not(vectors: np.ndarray) -> None:
    threshold = threshold_of("clip_vit_b32_openai")
    pairs = np.argwhere(np.triu(vectors @ vectors.T, 1) >= threshold)
    assert pairs.tolist() == [[0, 5]]  # the first shot and its copy


@pytest.mark.long
def test_int8_embeddings_can_be_mixed_with_float32_ones_and_do_not_depend_on_the_batch(clip: ClipSimilarity) -> None:
    frames = list(film_frames("bikes.mp4", 7, step=10))
    found = clip.embed_images(frames)
    assert (found * load(CHOICE, int8=False).embed_images(frames)).sum(1).min() > 0.996
    assert np.abs(clip.embed_images(frames[3:4]) - found[3]).max() < 1e-5


@pytest.mark.long
def test_texts_get_the_embeddings_of_open_clip(clip: ClipSimilarity) -> None:
    odd = ["", "It's  3:15\tA.M.!!'s", "cafÃ© &amp;amp; “ΛΟΓΟΣ” İ", "猫 🐈", "a <|endoftext|> b", "many words " * 60]
    model, tokenizer = load_open_clip(CHOICE.weights[0].path(), "")
    expected = model.encode_text(tokenizer(SHOWN + odd), normalize=True).detach().numpy()
    assert np.abs(clip.embed_texts(SHOWN + odd) - expected).max() < 1e-5

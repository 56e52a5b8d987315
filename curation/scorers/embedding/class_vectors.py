"""ImageNet's class names, and their vectors in a file: every process that embeds images needs them, and to work them
out takes seconds.

python -m curation.scorers.embedding.class_vectors      # writes them anew, for other weights or other names
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from curation.scorers.embedding.minilm import MiniLM
from curation.weights.compat import ensure_torchvision
from curation.weights.implementations import MINILM
from curation.weights.packaged import file_sha256

FILE = Path(__file__).with_suffix(".npz")


def imagenet_names() -> list[str]:
    """The first name of each of the thousand classes, in the order of the classifier's outputs."""
    ensure_torchvision()
    from timm.data import ImageNetInfo

    info = ImageNetInfo()
    return [info.index_to_description(index).split(",")[0] for index in range(1000)]


def class_sentences() -> list[str]:
    """What the text model is given for each class."""
    return [f"a photo of a {name}" for name in imagenet_names()]


def kept(text_model: Path, sentences: Sequence[str]) -> NDArray[np.float32] | None:
    """(N, 384) vectors of these sentences by this file of weights; None if the file holds those of others."""
    if not text_model.is_file():
        return None
    with np.load(FILE) as file:
        vectors: NDArray[np.float32] = file["vectors"]
        return vectors if file["key"] == _key(text_model, sentences) else None


def _key(text_model: Path, sentences: Sequence[str]) -> str:
    return hashlib.sha256("\n".join([file_sha256(text_model), *sentences]).encode()).hexdigest()


def main() -> None:
    """Write the file."""
    weights, sentences = MINILM.path(), class_sentences()
    weights = weights / "model.safetensors" if weights.is_dir() else weights
    np.savez_compressed(FILE, key=_key(weights, sentences), vectors=MiniLM(weights).embed_texts(sentences))


if __name__ == "__main__":
    main()

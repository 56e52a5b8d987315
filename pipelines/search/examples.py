"""The examples of concepts: what a person has answered about clips and images.

An answer about a clip is the field `concept:NAME` of the journal, so it follows the footage like any other choice.
An image is stored as `concepts/NAME/yes-HASH.png` or `no-HASH.png`.
"""

import io
import re
from collections.abc import Mapping

import numpy as np
from PIL import Image

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import CONCEPT, YES, Change, Edits
from pipelines.search.find import read_picture
from pipelines.search.towers import digest_of

_WORDS = {True: YES, False: "no", None: None}
_IMAGE = re.compile(r"(yes|no)-[0-9a-f]{16}\.png")


def answers(edits: Edits, concept: str) -> dict[str, bool]:
    """Return by clip id whether the clip shows the concept."""
    (values,) = edits.refresh().values(CONCEPT + concept)
    return {clip_id: values[clip_id] == YES for clip_id in sorted(values)}


def set_answers(edits: Edits, concept: str, given: Mapping[str, bool | None]) -> Change | None:
    """Record answers by clip id, as one change. None takes an answer back."""
    said = " and ".join(sorted({_WORDS[answer] or "nothing" for answer in given.values()}, reverse=True))
    values = {(CONCEPT + concept, clip_id): _WORDS[answer] for clip_id, answer in given.items()}
    return edits.commit(f"answer {said} for {concept}", lambda: values)


def image_answers(dataset: Dataset, concept: str) -> dict[str, bool]:
    """Return the same for the images, by their paths in the dataset."""
    names = filter(_IMAGE.fullmatch, dataset.storage.list(f"concepts/{concept}"))
    return {f"concepts/{concept}/{name}": name.startswith("yes") for name in names}


def read_image(dataset: Dataset, path: str) -> np.ndarray:
    """Return an example as an RGB frame. Raises DatasetError if it is damaged."""
    return read_picture(io.BytesIO(dataset.storage.read(path)), dataset.storage.url(path))


def image_path(concept: str, frame: np.ndarray, answer: bool) -> str:
    """Return where an RGB frame with this answer is stored."""
    return f"concepts/{concept}/{_WORDS[answer]}-{digest_of(frame.tobytes())}.png"


def set_image_answer(dataset: Dataset, concept: str, frame: np.ndarray, answer: bool | None) -> None:
    """Store an RGB frame as an example. None deletes it, with its embeddings."""
    encoded = io.BytesIO()
    Image.fromarray(frame).save(encoded, "PNG")
    for each in (True, False):
        if each is answer:
            dataset.storage.write(image_path(concept, frame, each), encoded.getvalue())
        else:
            dataset.storage.remove(image_path(concept, frame, each))
    if answer is None:
        for path in _vectors(dataset, concept, digest_of(frame.tobytes())):
            dataset.storage.remove(path)


def copy_files(part: Dataset, merged: Dataset, concept: str) -> None:
    """Give a merged dataset a part's images, except those that it has an answer of its own about.

    It also gets the embeddings of the part's words and images, and so needs no model for them.
    """
    known = {path.rpartition("-")[2] for path in image_answers(merged, concept)}
    for path in image_answers(part, concept):
        if path.rpartition("-")[2] not in known:
            merged.storage.write(path, part.storage.read(path))
    for path in _vectors(part, concept) - _vectors(merged, concept):
        merged.storage.write(path, part.storage.read(path))


def _vectors(dataset: Dataset, concept: str, digest: str = "") -> set[str]:
    """Return the paths of what `Towers` has stored, by default of all words and images."""
    names = dataset.storage.list(f"concepts/{concept}")
    return {f"concepts/{concept}/{name}" for name in names if name.startswith(digest) and name.endswith(".npy")}

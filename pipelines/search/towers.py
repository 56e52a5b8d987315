"""The model that made a dataset's embeddings, for embedding the words and images that they are compared with.

Those of a concept are stored beside its examples, as `concepts/NAME/INPUT-MODEL.npy` with hashes for both, so only new
words and images load the model.
"""

import hashlib
import io
import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import RLock
from typing import Any

import numpy as np

from curation.data_files import read_yaml
from curation.scorers.concepts.calibration import Phrases
from curation.scorers.concepts.classifier import VERSION
from curation.weights.implementations import CHECK_MODEL
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import choose, load, name_of
from curation.weights.retired import retired_model
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import read_migrated


def digest_of(data: bytes) -> str:
    """Return what names an image or a phrase in a concept's folder."""
    return hashlib.sha256(data).hexdigest()[:16]


class Towers:
    """Loads the model when it is first needed, and embeds each phrase and image once.

    Every method raises WeightsUnavailable or ValueError if its weights are missing, or the job names another model.
    """

    def __init__(self, dataset: Dataset, model: str) -> None:
        self._dataset, self._model = dataset, model
        self._loaded: Any = None
        self._lock = RLock()  # a model and its tokenizer serve one thread at a time
        self._phrases = Phrases(model, self.embed_texts)
        self._images: dict[str, np.ndarray] = {}

    def open(self) -> Any:
        """Return the model."""
        with self._lock:
            if self._loaded is None:
                self._loaded = _load(self._dataset, self._model)
            return self._loaded

    def embed_texts(self, texts: Sequence[str]) -> np.ndarray:
        """Return the plain embeddings."""
        with self._lock:
            return np.asarray(self.open().embed_texts(texts))

    def direction(self, phrase: str, concept: str = "") -> np.ndarray:
        """As `Phrases.direction`. With a `concept`, it is stored."""
        return self._stored(concept, digest_of(phrase.encode()), lambda: self._phrases.direction(phrase))

    def image(self, frame: np.ndarray, concept: str = "") -> np.ndarray:
        """The same for the embedding of an RGB frame. Also raises CannotScore."""
        digest = digest_of(frame.tobytes())

        def embed() -> np.ndarray:
            with self._lock:
                if digest not in self._images:
                    self._images[digest] = np.asarray(self.open().embed_images([frame])[0])
            return self._images[digest]

        return self._stored(concept, digest, embed)

    def _stored(self, concept: str, digest: str, embed: Callable[[], np.ndarray]) -> np.ndarray:
        if not concept:
            return embed()
        name = f"concepts/{concept}/{digest}-{digest_of(f'{self._model} {VERSION}'.encode())}.npy"
        with suppress(OSError, ValueError, EOFError):  # it is missing or damaged
            return np.asarray(np.load(io.BytesIO(self._dataset.storage.read(name))))
        vector, encoded = embed(), io.BytesIO()
        np.save(encoded, vector)
        with suppress(OSError):  # Browse also ranks a dataset that it cannot write to
            self._dataset.storage.write(name, encoded.getvalue())
        return vector


def _load(dataset: Dataset, model: str) -> Any:
    """Load the model as the dataset's job names it."""
    if retired := retired_model(model):
        command = f"clipmill score {shlex.quote(str(dataset))} --set {shlex.quote(retired.renewal)}"
        raise WeightsUnavailable(f"it is retired; `{command}` embeds the clips again")
    models = (read_yaml(read_migrated(dataset.storage, "job.yaml")) or {}).get("models", {})
    role = models.get("roles", {}).get("similarity", {})
    given = {key: value for key, value in role.items() if value is not None}
    choice = choose(models.get("profile", "off"), {"similarity": given} if given else {}).get("similarity")
    if choice is None and model.startswith(CHECK_MODEL.name):  # `scores.checks` has brought it
        choice = choose("off", {"similarity": {"implementation": CHECK_MODEL.name}})["similarity"]
    if choice is None or name_of(choice) != model:
        raise WeightsUnavailable(f"job.yaml names {'no model' if choice is None else name_of(choice)}")
    return load(choice)

"""What turns a model's cosines into probabilities. None of it depends on the dataset.

A plain cosine says as much about the phrase as about the frame: "a person" is far from every frame, and "a video game"
close to most. So a phrase is compared as its difference from the background, the mean embedding of everyday phrases.

A general phrase, such as "a person" or "outdoors", lies close to the background, and between the many different things
that it covers. Each of those has a lower cosine with it than with a phrase of its own, so its direction is lengthened.

    python -m curation.scorers.concepts.calibration    # writes backgrounds.npz again, with the models of `_MEASURED`
"""

import re
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import numpy as np

_BACKGROUNDS = Path(__file__).with_name("backgrounds.npz")
_MEDIUM = re.compile(r"^(an? )?(photo|video|image|picture|clip) of ", re.IGNORECASE)
_EVERYDAY = """
    a man, a woman, a child, a crowd, a face, a hand, an old person, a soldier, a worker, an athlete, a dancer,
    a singer, a dog, a cat, a bird, a horse, a fish, an insect, wildlife, a farm animal, a car, a truck, a train,
    a boat, an airplane, a bicycle, a road, a street, a building, a house, a bridge, a church, a shop, a factory,
    an office, a kitchen, a bedroom, a living room, a classroom, a stage, a stadium, a garden, a forest, a field,
    a desert, a mountain, a beach, a river, the sky, clouds, rain, snow, fire, smoke, night, sunlight, a tree,
    a flower, grass, rocks, food, a drink, fruit, a table, a chair, a door, a window, a wall, a machine, a tool,
    a toy, a book, a phone, a computer, clothes, a weapon, a ball, a musical instrument, text, a logo, a map,
    a diagram, a painting, a cartoon, 3d animation, a video game, an old film, a movie scene, the news,
    an interview, walking, running, talking, eating, fighting, driving, playing, working, sleeping, darkness,
    an abstract pattern, a blurry image, indoors, a landscape, outer space
"""


class Scale(NamedTuple):
    """A logit is `slope` times the cosine's distance from the `middle`, where the probability is 0.5."""

    slope: float
    middle: float


class Calibration(NamedTuple):
    """The scales of a frame's cosine with a phrase's direction, and with the mean of the examples."""

    text: Scale
    examples: Scale


# From the part `tuning` of tests/benchmarks/similarity/concepts.py: a text's slope by logistic regression and its
# middle by F1. The middle for examples is a little below the 99th percentile of the cosines between two frames.
_MEASURED = {
    "siglip2_b16": Calibration(text=Scale(60, 0.12), examples=Scale(20, 0.8)),
    "clip_vit_b32_openai": Calibration(text=Scale(55, 0.096), examples=Scale(20, 0.8)),
    "conse": Calibration(text=Scale(13.5, 0.22), examples=Scale(40, 0.94)),  # retired; for stored embeddings
}

# From the same part. A phrase is general if it is closer to the background than this quantile of the everyday ones.
_GENERAL_QUANTILE = 0.15
_LONGEST_DIRECTION = 1.2


class _Background(NamedTuple):
    """The mean of the everyday phrases, and the distance from it below which a phrase is general."""

    mean: np.ndarray
    general: float


def is_calibrated(model: str) -> bool:
    """Whether this model, by its name in a dataset, has a calibration of its own."""
    return _implementation(model) in _MEASURED


def calibration_of(model: str) -> Calibration:
    """Return the model's calibration, or else that of CLIP ViT-B/32."""
    return _MEASURED.get(_implementation(model), _MEASURED["clip_vit_b32_openai"])


class Phrases:
    """Gives phrases their directions among a model's embeddings. Each is embedded once."""

    def __init__(self, model: str, embed_texts: Callable[[Sequence[str]], np.ndarray]) -> None:
        self._model = model
        self._embed_texts = embed_texts
        self._directions: dict[str, np.ndarray] = {}

    def direction(self, phrase: str) -> np.ndarray:
        """Return the direction from the background to the phrase. Its length is 1, or more for a general phrase."""
        if phrase not in self._directions:
            difference = self._embed_texts([_prompt(phrase)])[0] - self._background.mean
            generality = self._background.general**2 / max(float(difference @ difference), 1e-12)
            self._directions[phrase] = unit(difference) * min(max(generality, 1), _LONGEST_DIRECTION)
        return self._directions[phrase]

    @cached_property
    def _background(self) -> _Background:
        """It is shipped for the published weights of the measured models: to compute it takes up to a minute."""
        with np.load(_BACKGROUNDS) as shipped:
            if self._model in shipped:
                return _Background(shipped[self._model].astype(np.float32), float(shipped[f"{self._model} general"]))
        return _background(self._embed_texts)


def unit(vector: np.ndarray) -> np.ndarray:
    return vector / max(float(np.linalg.norm(vector)), 1e-12)


def _implementation(model: str) -> str:
    return "conse" if model.startswith("conse") else model.partition("@")[0]


def _prompt(phrase: str) -> str:
    return f"a photo of {_MEDIUM.sub('', phrase.strip())}"


def _background(embed_texts: Callable[[Sequence[str]], np.ndarray]) -> _Background:
    everyday = embed_texts([_prompt(phrase) for phrase in _EVERYDAY.split(",")])
    mean = everyday.mean(axis=0)
    return _Background(mean, float(np.quantile(np.linalg.norm(everyday - mean, axis=1), _GENERAL_QUANTILE)))


def _write_backgrounds() -> None:
    from curation.weights.registry import choose, load

    arrays: dict[str, np.ndarray] = {}
    for name in _MEASURED:
        model = load(choose("off", {"similarity": {"implementation": name}})["similarity"])
        mean, general = _background(model.embed_texts)
        arrays |= {model.name: mean.astype(np.float16), f"{model.name} general": np.array(general, np.float16)}
    np.savez_compressed(_BACKGROUNDS, allow_pickle=False, **arrays)


if __name__ == "__main__":
    _write_backgrounds()

"""What a vision-language model is asked about a clip, and the frames that it is shown."""

import hashlib
import json
import string
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from functools import cache
from importlib.resources import files
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.data_files import read_yaml
from curation.errors import CannotScore
from curation.scorers.captions.answers.check import Written

# ----------------------------------------------------------------------------------------------------------------------
# The prompts of captions that a model behind the chat API writes: data, in prompts.yaml beside this file.

PROMPT_OF = {
    "caption_spatial": "picture",
    "caption_temporal": "motion",
    "caption_short": "short",
    "caption_long": "long",
    "caption_merge": "merge",
}
"""The preset that a role takes where a job names no other."""


@cache
def presets() -> dict[str, str]:
    """The texts by name."""
    texts: dict[str, str] = read_yaml((files(__package__) / "prompts.yaml").read_bytes())
    return texts


def prompt(role: str, given: str | None = None) -> str:
    """What a role's model is asked: the preset that `given` names, else `given` itself, else the role's own preset."""
    return presets().get(given or PROMPT_OF[role], given or "")


# ----------------------------------------------------------------------------------------------------------------------

MIN_SIDE_PX = 32
_ASSUMED_FPS = 2.0
_ALWAYS_HASHED = ("prompt", "frames", "size_px", "video", "tokens", "temperature")

Result = Written | str | float | CannotScore
"""A caption, the value of a field, the probability of "yes", or why there is none."""


@dataclass(frozen=True)
class Question:
    """What a model is asked about each clip. Another question has other answers, so its hash is part of their model's
    name.

    Attributes:
        frames: of a clip, spread evenly over it.
        size_px: short side of a frame; smaller ones are sent as they are.
        video: the clip itself is sent, and the server chooses the frames.
        tokens: longest answer.
        read_once: the frames are a video where the model takes one, and a server gets a clip's questions together.
        values: the allowed answers of a field, which the prompt lists.
        yes_or_no: the result is the probability of "yes".
        min_probability: a caption ends before the phrase with its first content word that is less likely.
    """

    prompt: str
    frames: int = 8
    size_px: int = 448
    video: bool = False
    tokens: int = 400
    temperature: float = 0.0
    read_once: bool = field(default=False, kw_only=True)
    values: tuple[str, ...] = field(default=(), kw_only=True)
    yes_or_no: bool = field(default=False, kw_only=True)
    min_probability: float = field(default=0.0, kw_only=True)

    @property
    def version(self) -> str:
        """Eight digits that differ for another question."""
        hashed = {key: value for key, value in asdict(self).items() if key in _ALWAYS_HASHED}
        if self.read_once:  # only then, so that captions from before 0.7 keep their hash
            hashed["read_once"] = True
        return hashlib.sha256(json.dumps(hashed, sort_keys=True).encode()).hexdigest()[:8]

    @property
    def allowed(self) -> tuple[str, ...]:
        """The allowed answers; empty for a caption."""
        return ("yes", "no") if self.yes_or_no else self.values


class TimedFrames(list[NDArray[np.uint8]]):
    """The RGB frames of a clip in order, with their times in seconds from the first one."""

    def __init__(self, frames: Iterable[NDArray[np.uint8]], times_s: Sequence[float] | NDArray[Any] = ()) -> None:
        super().__init__(frames)
        is_timed = len(times_s) == len(self) > 1 and times_s[-1] > times_s[0]
        self.times_s = np.subtract(times_s, times_s[0]) if is_timed else np.arange(len(self)) / _ASSUMED_FPS

    @classmethod
    def of(cls, shown: Any) -> TimedFrames:
        """Accept one frame, or frames with or without times."""
        if isinstance(shown, cls):
            return shown
        return cls([shown] if getattr(shown, "ndim", 0) == 3 else shown)

    @property
    def fps(self) -> float:
        return float((len(self) - 1) / self.times_s[-1]) if len(self) > 1 else _ASSUMED_FPS

    def at_most(self, count: int) -> TimedFrames:
        """Return so many of them, evenly spaced."""
        indices = np.round(np.linspace(0, len(self) - 1, min(len(self), count))).astype(int)
        return TimedFrames([self[index] for index in indices], self.times_s[indices])


# ----------------------------------------------------------------------------------------------------------------------
# The answer to a yes-or-no question, from the probabilities of a model's first token.

CANDIDATES = 5
"""The most likely first tokens that are looked at. Some servers give no more."""
_LEAST_TOTAL = 0.05  # of yes and no together: below it, the model is about to say something else


def probability_of_yes(first_tokens: Iterable[tuple[str, float]]) -> float | CannotScore:
    """Return the probability of "yes", given that the answer is "yes" or "no" in any spelling."""
    words = [(token.strip(string.punctuation + string.whitespace).lower(), each) for token, each in first_tokens]
    yes, no = (sum(probability for word, probability in words if word == wanted) for wanted in ("yes", "no"))
    if yes + no < _LEAST_TOTAL:
        return CannotScore("no_answer", "the model's answer begins with neither yes nor no")
    return yes / (yes + no)

"""A checked answer, and the order of the flaws. `caption_flaws` describes them."""

from collections.abc import Iterable
from dataclasses import dataclass

NONE = "none"
FLAWS = ("refusal", "nonsense", "language", "cut_off", "repeats", "too_short", "reasoning", "markup", "preamble")


@dataclass(frozen=True)
class Written:
    """A caption by a model that can say more of it than the text.

    Attributes:
        cut_off: the model was stopped before it was done.
        date: when it was written (UTC, ISO 8601): behind one name a server may have another model tomorrow.
        flaw: what is wrong with it and could not be repaired. Such a text is not stored as a caption.
        repaired: the worst flaw that was removed from the answer.
        original: the answer, if the text is a repaired or shortened one.
    """

    text: str
    cut_off: bool
    date: str
    flaw: str | None = None
    repaired: str = NONE
    original: str | None = None


def worst(flaws: Iterable[str | None]) -> str:
    """What `caption_flaw` says of a clip with these flaws of its captions."""
    found = set(flaws)
    return next((each for each in FLAWS if each in found), NONE)

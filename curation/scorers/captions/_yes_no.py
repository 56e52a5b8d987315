"""The answer to a yes-or-no question, from the probabilities of a model's first token."""

import string
from collections.abc import Iterable

from curation.errors import CannotScore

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

"""Ends a caption before the phrase in which the model began to guess, going by the probabilities of its tokens.

A small model invents most in the details that it adds last: "A woman sits in a car, with a man in the background."
"""

import re
from collections.abc import Sequence

from curation.scorers.captions.merge import content_words

_PHRASE = re.compile(
    r"(?<=\w\w[.!?]) |,? (?=(?:with|in|on|near|against|while|under|behind|inside|next to|surrounded by) )"
    r"|,? (?=(?:filled|covered|lined|topped|adorned|decorated|dressed|placed|positioned|set) (?:with|in|on|against) )"
    r"|, (?=(?:and|which|possibly|likely|\w+ing) )"
)
"""Where a sentence or a phrase begins."""
_NEEDS_MORE = re.compile(
    r"\b(?:\w{3,}ed|\w+ly|being|set|lit|laden|clad|made|worn|rich|close|appears?|seems?"
    r"|strewn|hidden|overgrown|shown|seen|drawn|written|taken|held|hung|stuck|built|caught|\w+ed high"
    r"|(?:interact|lean|focus|engag|participat|rest|ly|li)(?:e?s|ing))$"
    r"|\b(?:puts?|putting|places|placing)\b(?:(?! (?:in|on|into|onto) ).)*$"
)
"""Endings that leave a sentence incomplete, as in "A container filled" or "A woman puts a cup"."""
_LEAST_WORDS = 3


def without_guesses(text: str, tokens: Sequence[tuple[str, float]], least: float) -> str:
    """`text`, which is `tokens` joined, up to the phrase with the first content word below this probability.

    A guess about the subject cannot be removed, so what follows its phrase is.
    """
    guess = _first_guess(text, tokens, least)
    if guess is None:
        return text
    ends = [found.start() for found in _PHRASE.finditer(text) if _stands_alone(text[: found.start()])]
    before = [end for end in ends if end < guess]
    end = before[-1] if before else next(iter(ends), None)
    if end is None:
        return text
    return text[:end] if text[end - 1] in ".!?" else f"{text[:end]}."


def _first_guess(text: str, tokens: Sequence[tuple[str, float]], least: float) -> int | None:
    """Where that word begins."""
    by_character = [probability for token, probability in tokens for _ in token]
    for word in re.finditer(r"\w+", text):
        if content_words(word[0]) and min(by_character[word.start() : word.end()], default=1) < least:
            return word.start()
    return None


def _stands_alone(start: str) -> bool:
    words = start.split()
    return len(words) >= _LEAST_WORDS and bool(content_words(words[-1])) and not _NEEDS_MORE.search(start)

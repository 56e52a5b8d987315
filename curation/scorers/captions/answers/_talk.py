"""Recognizes a sentence that is about the conversation by its vocabulary, whatever its wording.

A caption names things in the scene. Talk names little but the request, the answer and those who exchange them.
The benchmark `caption_answers` checks the words and the limit.
"""

import re

from curation.scorers.captions.answers._sentences import own_words


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_NEGATIONS = _words("no not cannot nothing never none neither nor unable without")
_PERSONS = _words("i me my myself you your we our")
_GRAMMAR = _words(
    """a about above after again all along also am an and any anything are as at be because been before being below but
    by can could d did do does due either else for from further had has have here how however if in into is it its just
    like ll m may might more much must now of off on once one only or other over quite rather re really s shall should
    since so some something such than that the them then there therefore these this those though through to too until
    up us ve very was were what when whenever whether which while why will with would yet"""
)
_WITHOUT_CONTENT = _GRAMMAR | _PERSONS | _NEGATIONS
_TASK = _words(
    """analysis analyze answer assist assistance attachment awaiting chat clarify comply content conversation decline
    describe description guideline input misunderstanding paragraph policy prompt query quota request resend respond
    response submit summarize task upload"""
)
"""Words that captions rarely need."""
_GENERAL = _words(
    """ability able accept access accurate account actual add against ahead allow alternative another apology appreciate
    appropriate arrive ask aspect assistant attach available avoid away begin beyond blank blurry brief busy came
    capability caption certain check clip come comfortable comment complete concern concise consent context continue
    corrupt data detail determine different discuss disturbing drop empty end engage enough error exceed except expand
    explicit fail feel file final find focus follow footage forbidden frame free fulfill generate get give glad go good
    got great happy harmful help hope identify image imagery inappropriate include information instead instruction issue
    keep kind know let limit load long lovely make material matter meaningful message missing model moment nature need
    note offer okay open outside part particular perhaps permit picture plain please possible prefer prevent privacy
    problem proceed process produce prohibit proper provide question ready reason receive refuse reliable restrict
    result review right rule safe safety say scope seem send sensitive sent sentence service share short sorry sort
    specific start stay suitable support sure system take tell text thank thing think time topic try type unavailable
    unclear understand unsafe use version video visual wait want warning way whole wish withheld word work write
    written"""
)
"""Words that talk is made of, and that a caption has only among others."""
_ENDINGS = (("", ""), ("s", ""), ("es", ""), ("ies", "y"), ("d", ""), ("ed", ""), ("ing", ""), ("ing", "e"), ("ly", ""))
_CONTRACTED_NOT = re.compile(r"\b\w+n't\b")
_WORD = re.compile(r"[^\W\d_]+")
_LEAST_TALK = 0.7  # of the words that are not grammar


def is_talk(sentence: str) -> bool:
    """Return whether a sentence has the vocabulary of talk, and addresses somebody, denies or names the task."""
    words = _words_of(sentence)
    if not words or words[0] in ("a", "an") or '""' in own_words(sentence):  # it introduces a subject, or quotes one
        return False
    is_addressed = bool(_PERSONS.intersection(words)) or sentence.rstrip().endswith(("?", "!", ":"))
    return (is_addressed or names_task(sentence) or denies(sentence)) and _is_mostly_talk(words)


def names_task(sentence: str) -> bool:
    """Return whether a sentence has a word for the request or the answer."""
    return any(_is_among(word, _TASK) for word in _words_of(sentence))


def denies(sentence: str) -> bool:
    """Return whether a sentence has a negation of its own."""
    return bool(_NEGATIONS.intersection(_words_of(sentence)))


def _is_mostly_talk(words: list[str]) -> bool:
    content = [word for word in words if word not in _WITHOUT_CONTENT]
    talk = sum(_is_among(word, _TASK) or _is_among(word, _GENERAL) for word in content)
    return talk >= _LEAST_TALK * len(content)


def _words_of(text: str) -> list[str]:
    return _WORD.findall(_CONTRACTED_NOT.sub("not", own_words(text).lower()))


def _is_among(word: str, stems: frozenset[str]) -> bool:
    return any(word.endswith(ending) and word.removesuffix(ending) + rest in stems for ending, rest in _ENDINGS)

"""Repairs a model's answer, and names the flaw that is left. A repair removes text, and never adds a word."""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from curation.errors import CannotScore
from curation.scorers.captions._reasoning import without_reasoning
from curation.scorers.captions.answers import _conversation, _language, _markup, _sentences
from curation.scorers.captions.answers._sentences import complete_sentences, sentences, without_quotes

# ----------------------------------------------------------------------------------------------------------------------
# A checked answer, and the order of the flaws. `caption_flaws` describes them.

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


# ----------------------------------------------------------------------------------------------------------------------

_LEAST_WORDS = 3  # of the shortest sentence that says what somebody does
_ECHO = 40  # characters at the start of a prompt
_UNSPACED = re.compile(r"[\u0e00-\u109f\u1780-\u17ff\u3040-\u9fff\uac00-\ud7af]{3}")  # scripts with few or no spaces
_OTHER_FORM = re.compile(
    r"(?i)\b(?:json|yaml|xml|markdown|bullet(?:s|ed)?|tags|keywords|(?:one|two|three|single|[123])[ -]words?)\b"
)
_OWN_OPENING = re.compile(r"""(?i)\b(?:begin|start)\w*(?: \w+){0,3} with:? ["“']""")
_NEGATED = re.compile(r"(?i)\b(?:no|not|never|without|avoid|don't)\b[^.;]*")


def checked(answer: str, prompt: str = "", *, cut_off: bool = False, refused: bool = False) -> Written | CannotScore:
    """Return the caption in an answer. With a `flaw` it holds the unrepaired text, and must not be delivered.

    Args:
        prompt: says which language and form are wanted. Without it, any language passes.
        cut_off: the model was stopped before it was done.
        refused: the server has marked the answer as refused or filtered.
    """
    today = datetime.now(UTC).date().isoformat()
    if refused:
        return Written(_one_line(answer), cut_off, today, flaw="refusal")
    if not answer.strip():
        return CannotScore("empty_caption", "the model wrote nothing")
    text = without_reasoning(answer)
    if not text:
        return CannotScore("only_reasoning", "the model's reasoning left no answer; raise models.captioner.tokens")
    draft = _Draft(answer)
    draft.repair("reasoning", text)
    draft.repair("markup", _markup.without_special_tokens(text))
    wishes = _NEGATED.sub("", prompt)
    if _OTHER_FORM.search(wishes):
        _check_other_form(draft, cut_off)
    else:
        _check_prose(draft, prompt, cut_off, keeps_opening=bool(_OWN_OPENING.search(wishes)))
    if draft.flaw:
        return Written(_one_line(text), cut_off, today, flaw=draft.flaw)
    original = answer if draft.repaired else None
    return Written(_one_line(draft.text), False, today, repaired=worst(draft.repaired), original=original)


class _Draft:
    """An answer on its way to a caption. The first flaw that cannot be repaired is its `flaw`."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.repaired: list[str] = []
        self.flaw: str | None = None

    def repair(self, flaw: str, text: str) -> None:
        """Take the text without this flaw, unless nothing is left of it."""
        if text.split() != self.text.split():
            self.repaired.append(flaw)
            self.reject_if(flaw, not text.strip())
        self.text = text

    def reject_if(self, flaw: str, has_it: bool) -> None:
        if has_it and self.flaw is None:
            self.flaw = flaw


def _check_prose(draft: _Draft, prompt: str, cut_off: bool, *, keeps_opening: bool) -> None:
    draft.reject_if("nonsense", not any(map(str.isalpha, draft.text)))
    draft.repair("markup", _markup.without_formatting(_markup.without_tags(draft.text)))
    if not keeps_opening:
        draft.repair("preamble", _conversation.without_remarks(draft.text))
    draft.reject_if("reasoning", _conversation.is_reasoning(draft.text))
    draft.reject_if("refusal", _conversation.is_refusal(draft.text))
    draft.reject_if("refusal", _conversation.opens_with_talk(draft.text))
    draft.repair("repeats", without_loops(draft.text))
    uncut = draft.text
    if cut_off or _sentences.ends_midway(draft.text):
        draft.repair("cut_off", _sentences.before_the_cut(draft.text))
    draft.reject_if("markup", _markup.has_structure(draft.text))
    draft.reject_if("nonsense", len(prompt) >= _ECHO and prompt[:_ECHO] in draft.text)
    languages = _language.languages_for(prompt)
    draft.flaw = draft.flaw or _language.language_flaw(draft.text, languages)
    if languages == {"en"}:  # what a cut leaves of random tokens can be too little to tell
        draft.reject_if("nonsense", _language.is_token_salad(uncut))
    words = len(draft.text.split()) + ("preamble" in draft.repaired)  # "The video shows a harbour." says enough
    words += draft.text.lower().startswith(("someone ", "somebody "))  # as much as "A person"
    draft.reject_if("too_short", words < _LEAST_WORDS and not _UNSPACED.search(draft.text))


def _check_other_form(draft: _Draft, cut_off: bool) -> None:
    """The prompt asks for JSON, tags or the like, which cannot be shortened by sentences."""
    text = _one_line(draft.text)
    draft.reject_if("nonsense", not any(map(str.isalnum, text)))
    draft.reject_if("refusal", _conversation.is_refusal(text))
    draft.reject_if("repeats", stutters(text))
    draft.reject_if("cut_off", cut_off)


def _one_line(text: str) -> str:
    return " ".join(text.split())


# ----------------------------------------------------------------------------------------------------------------------
# Removes what a model repeats. The benchmark `caption_answers` checks the limits.

_WORD = re.compile(r"[\u3040-\u9fff]|[\w'-]+")  # Chinese and Japanese have no spaces between words
_STUTTER = re.compile(r"(?<!\S)(?:(\S+ )\1{3}|((?:\S+ ){2})\2{3}|((?:\S+ ){3,30}?)\3{2})")
_CHARACTER_RUN = re.compile(r"(\S.{0,11}?)\1{11}")
_FRAME_NUMBER = re.compile(r"(?i)\b(?:frame|image|second) \d+")
_LONG_SENTENCE = 6  # words; a shorter one may well come twice
_TEMPLATE_RUN = 6  # sentences in a row that differ in one word
_NGRAM, _WINDOW = 4, 40
_LEAST_NEW = 0.2  # of a window's n-grams


def without_loops(text: str) -> str:
    """Keep each sentence once, and end before the sentence in which words begin to go round. That can leave nothing."""
    parts = sentences(text)
    keys = [tuple(_WORD.findall(_FRAME_NUMBER.sub("", sentence).lower())) for sentence in parts]
    counts = Counter(keys)
    kept, seen = "", set()
    for sentence, words in zip(parts, keys, strict=True):
        if stutters(sentence):
            break
        if words not in seen or (counts[words] == 2 and len(words) < _LONG_SENTENCE):
            kept += sentence
        seen.add(words)
    kept = _before_template(kept)
    start = _start_of_variations(kept)
    if start is not None:
        return complete_sentences(kept[:start])
    return text if kept == text else complete_sentences(kept)


def stutters(sentence: str) -> bool:
    """Return whether the same words or characters come many times in a row."""
    words = _WORD.findall(without_quotes(sentence).lower())
    spaced = "".join(f"{word} " for word in words if len(word) > 1 or not word.isdigit())
    return bool(_STUTTER.search(spaced) or _CHARACTER_RUN.search(sentence))


def _before_template(text: str) -> str:
    """End before a run of sentences that fill one template, such as "There is no car. There is no dog."."""
    parts = sentences(text)
    start = 0
    for number in range(1, len(parts)):
        if not _differ_in_one_word(parts[number - 1], parts[number]):
            start = number
        elif number - start + 1 >= _TEMPLATE_RUN:
            return "".join(parts[:start])
    return text


def _differ_in_one_word(first: str, second: str) -> bool:
    return len(set(first.split()) ^ set(second.split())) <= 2  # the old word and the new one


def _start_of_variations(text: str) -> int | None:
    """Return where the text stops saying anything new, as a loop with a counter or with shuffled words does."""
    found = list(_WORD.finditer(text))
    words = [re.sub(r"\d+", "0", word[0].lower()) for word in found]
    seen, is_new = set(), []
    for start in range(len(words) - _NGRAM + 1):
        ngram = tuple(words[start : start + _NGRAM])
        is_new.append(ngram not in seen)
        seen.add(ngram)
    for start in range(len(is_new) - _WINDOW + 1):
        if sum(is_new[start : start + _WINDOW]) < _LEAST_NEW * _WINDOW:
            return found[is_new.index(False, start)].start()
    return None

"""The flaws of captions: what vision-language models do that no trainer wants. `answers.check` finds them.

    refusal     the model says that it cannot or will not, or asks for the frames
    nonsense    no language at all, or the prompt again
    language    another language than the prompt asks for
    cut_off     the text ends where the model was stopped, in the middle
    repeats     the same words again and again
    too_short   one or two words, as small models answer: "Person."
    reasoning   the model plans its answer
    markup      Markdown, JSON, or the model's special tokens
    preamble    it speaks of the video or to the user, before or after it speaks of the scene

`caption_flaw` of a clip is the worst of its captions', in this order, or `none`.
"""

from curation.scorers.captions.answers.check import NONE, Written

LABELS = (NONE, "refusal", "cut_off", "repeats", "too_short", "preamble", "nonsense", "language", "reasoning", "markup")
"""New ones come last, so that each label keeps its number."""
NAME = "caption_text"
"""Recorded as what found them."""
BAD_ANSWERS = ("flawed_caption", "empty_caption", "only_reasoning", "server_reasoning", "invalid_answer")
"""How the errors begin that stand for an unusable answer. The answer follows in quotation marks."""
_STORED = 500  # characters of such an answer


def flaw(text: str, *, cut_off: bool = False) -> str | None:
    """One of `FLAWS`, the worst that this caption has; None for a good one."""
    from curation.scorers.captions.answers.check import checked  # every command imports this module, and few need that

    found = checked(text, cut_off=cut_off)
    if not isinstance(found, Written):
        return "reasoning" if text.strip() else "too_short"
    return found.flaw or (None if found.repaired == NONE else found.repaired)


def with_answer(reason: str, answer: str) -> str:
    """Return the error that is stored for an unusable answer."""
    shown = answer if len(answer) <= _STORED else f"{answer[:_STORED]}..."
    return f"{reason}: “{shown}”".encode(errors="replace").decode()

"""How to ask once more after a bad answer. The same question would get the same answer.

Empty answers and invalid fields also get a second request. CoCa and VideoBLIP take no instructions, so they get none.
"""

from dataclasses import replace

from curation.errors import CannotScore
from curation.scorers.captions.answers._language import NAMES, languages_for
from curation.scorers.captions.answers.check import Written
from curation.scorers.captions.asking import Question, Result

_FLAW_OF_ERROR = {
    "empty_caption": "empty",
    "only_reasoning": "reasoning",
    "server_reasoning": "reasoning",
    "invalid_answer": "invalid",
    "no_answer": "invalid",
}
_REMINDERS = {
    "refusal": "The frames are attached. Describe only what is visible, without identifying anyone.",
    "cut_off": "Keep it brief, and finish every sentence.",
    "repeats": "Mention each thing only once.",
    "too_short": "Write a complete sentence that says what is there and what it looks like.",
}
_ONLY_THE_ANSWER = "Give only the answer itself."
_TEMPERATURE = 0.5  # greedy decoding is what keeps a model in a loop


def flaw_of(result: Result) -> str | None:
    """Return what is wrong with an answer. An error that is not about the answer is no flaw."""
    if isinstance(result, CannotScore):
        return _FLAW_OF_ERROR.get(result.reason.partition(":")[0])
    return result.flaw if isinstance(result, Written) else None


def second_question(asked: Question, flaw: str) -> Question:
    """Return the question with a reminder, and with more tokens or more randomness where that can help."""
    prompt = f"{asked.prompt} {_REMINDERS.get(flaw, _ONLY_THE_ANSWER)}"
    languages = languages_for(asked.prompt)
    if len(languages) == 1 and not asked.allowed and (flaw == "language" or "en" not in languages):
        prompt += f" Answer in {NAMES[min(languages)]}."
    if flaw in ("cut_off", "reasoning"):
        return replace(asked, prompt=prompt, tokens=2 * asked.tokens)
    if flaw in ("repeats", "nonsense", "empty"):
        return replace(asked, prompt=prompt, temperature=max(asked.temperature, _TEMPERATURE))
    return replace(asked, prompt=prompt)

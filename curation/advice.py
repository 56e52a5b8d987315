"""Messages that end in a command or an option. A page shows only their fact, and may offer a button for the rest."""

from typing import Any, Literal

from curation.url_secrets import without_secrets

Remedy = Literal["embed", "complete", "rescore", "unify", "caption", "recaption", "transcribe", "h264", "even_motion"]
"""Embed all clips; give all or the kept ones the scores that they lack, or one version of each; add captions,
replace flawed ones, or add transcripts; write the shards as H.264; interpolate frames."""


class Advised(str):
    """The text `fact` + `advice`, which a terminal prints as any other."""

    fact: str
    advice: str
    remedy: Remedy | None

    def __new__(cls, fact: str, advice: str, remedy: Remedy | None = None) -> Advised:
        text = super().__new__(cls, without_secrets(fact + advice))  # `public` passes over subclasses of str
        text.fact, text.advice, text.remedy = without_secrets(fact), advice, remedy
        return text

    def __reduce__(self) -> tuple[Any, ...]:
        return Advised, (self.fact, self.advice, self.remedy)


def split_advice(message: str | Exception) -> tuple[str, Remedy | None]:
    """Return the fact and the remedy of a message or an error. One that is not `Advised` is all fact."""
    text = message.args[0] if isinstance(message, Exception) and message.args else message
    return (text.fact, text.remedy) if isinstance(text, Advised) else (str(message), None)


def prefixed(prefix: str, message: str) -> str:
    """Return a message after a prefix, without losing its remedy."""
    if isinstance(message, Advised):
        return Advised(prefix + message.fact, message.advice, message.remedy)
    return prefix + message

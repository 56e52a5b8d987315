"""The language and script of a transcript, and those of a whole video.

Whisper decides both for each clip, and for a short one often wrongly: Hindi becomes Urdu, and Chinese changes between
simplified and traditional characters.
"""

import unicodedata
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

MATCHED_TO = "transcript_matched_to"
"""The column with the `Writing` of a clip's video, if the clip differed from it and was transcribed again."""

_HAN = "Han"  # the characters that simplified and traditional Chinese share
_CHINESE_CHARSETS = {"Simplified": "gb2312", "Traditional": "big5"}
_JAPANESE = ("CJK", "IDEOGRAPHIC", "HIRAGANA", "KATAKANA", "KATAKANA-HIRAGANA")
_CLOSE_LANGUAGES = ("hi ur", "bs hr sr", "id ms", "da nn no sv", "yue zh", "cs sk", "es gl pt", "be ru uk", "bg mk")


class Writing(NamedTuple):
    """An ISO 639 code, and a script such as `Latin`; None for a text that does not show one."""

    language: str
    script: str | None = None

    def __str__(self) -> str:
        return f"{self.language} {self.script}" if self.script else self.language

    @classmethod
    def parse(cls, text: str) -> "Writing":
        """The inverse of `str`."""
        return cls(*text.split())

    @classmethod
    def of(cls, text: str, language: str) -> "Writing":
        """With the script of most letters of the text."""
        letters = Counter(filter(None, (script_of(character, language) for character in text)))
        variants = Counter({name: letters.pop(name) for name in _CHINESE_CHARSETS if name in letters})
        letters[_HAN] += variants.total()
        script = _commonest(letters)
        return cls(language, _commonest(variants) if script == _HAN else script)

    def differs_from(self, video: "Writing") -> bool:
        has_other_script = None not in (self.script, video.script) and self.script != video.script
        return self.language != video.language or has_other_script


def prevailing(clips: Iterable[tuple[Writing, float]]) -> Writing | None:
    """The language with the most seconds of speech among these, and its most used script. None without speech."""
    scripts: dict[str, Counter[str]] = {}
    languages: Counter[str] = Counter()
    for writing, speech_s in clips:
        milliseconds = round(1000 * speech_s)  # whole numbers add up alike in any order
        languages[writing.language] += milliseconds
        if writing.script:
            scripts.setdefault(writing.language, Counter())[writing.script] += milliseconds
    language = _commonest(languages)
    return Writing(language, _commonest(scripts.get(language, Counter()))) if language else None


def are_close(first: str, second: str) -> bool:
    """Whether two languages sound so alike that even Whisper's certainty does not tell them apart."""
    return any({first, second} <= set(group.split()) for group in _CLOSE_LANGUAGES)


@lru_cache(1 << 16)
def script_of(character: str, language: str) -> str | None:
    """None for what is no letter."""
    if not character.isalpha():
        return None
    script = unicodedata.name(character, "").partition(" ")[0]
    if language == "ja" and script in _JAPANESE:
        return "Japanese"
    if script != "CJK":
        return script.title() or None
    variants = [name for name, charset in _CHINESE_CHARSETS.items() if character.encode(charset, "ignore")]
    return variants[0] if len(variants) == 1 else _HAN


def _commonest(counts: Counter[str]) -> str | None:
    """Of equals, the first in the alphabet."""
    return max(sorted(+counts), key=counts.__getitem__, default=None)

"""The language and script of a transcript, and those of a whole video.

Whisper decides both for each clip, and for a short one often wrongly: Hindi becomes Urdu, and Chinese changes between
simplified and traditional characters.
"""

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from difflib import SequenceMatcher
from functools import lru_cache
from typing import Any, NamedTuple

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
    def parse(cls, text: str) -> Writing:
        """The inverse of `str`."""
        return cls(*text.split())

    @classmethod
    def of(cls, text: str, language: str) -> Writing:
        """With the script of most letters of the text."""
        letters = Counter(filter(None, (script_of(character, language) for character in text)))
        variants = Counter({name: letters.pop(name) for name in _CHINESE_CHARSETS if name in letters})
        letters[_HAN] += variants.total()
        script = _commonest(letters)
        return cls(language, _commonest(variants) if script == _HAN else script)

    def differs_from(self, video: Writing) -> bool:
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


# ----------------------------------------------------------------------------------------------------------------------
# The words of a clip's transcript and their times, with any manual edit.

COLUMNS = ("transcript", "transcript_language", "transcript_words", "duration_s")
"""The stored columns that the functions here read from a row."""
EDITED = "transcript_edited"
"""A manual edit. It is not stored in `clips/`: readers add it to the rows. An empty one says that nobody speaks."""

_UNSPACED = "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff"  # Thai, Lao, Burmese, Khmer, kana, Han
WORD = re.compile(rf"[{_UNSPACED}][^\w\s]*|[^\s{_UNSPACED}]+")
"""A word with its punctuation; one character in scripts that are written without spaces."""

_NAMES = """af:Afrikaans am:Amharic ar:Arabic as:Assamese az:Azerbaijani ba:Bashkir be:Belarusian bg:Bulgarian
    bn:Bengali bo:Tibetan br:Breton bs:Bosnian ca:Catalan cs:Czech cy:Welsh da:Danish de:German el:Greek en:English
    es:Spanish et:Estonian eu:Basque fa:Persian fi:Finnish fo:Faroese fr:French gl:Galician gu:Gujarati ha:Hausa
    haw:Hawaiian he:Hebrew hi:Hindi hr:Croatian ht:Haitian hu:Hungarian hy:Armenian id:Indonesian is:Icelandic
    it:Italian ja:Japanese jw:Javanese ka:Georgian kk:Kazakh km:Khmer kn:Kannada ko:Korean la:Latin lb:Luxembourgish
    ln:Lingala lo:Lao lt:Lithuanian lv:Latvian mg:Malagasy mi:Maori mk:Macedonian ml:Malayalam mn:Mongolian mr:Marathi
    ms:Malay mt:Maltese my:Burmese ne:Nepali nl:Dutch nn:Nynorsk no:Norwegian oc:Occitan pa:Punjabi pl:Polish ps:Pashto
    pt:Portuguese ro:Romanian ru:Russian sa:Sanskrit sd:Sindhi si:Sinhala sk:Slovak sl:Slovenian sn:Shona so:Somali
    sq:Albanian sr:Serbian su:Sundanese sv:Swedish sw:Swahili ta:Tamil te:Telugu tg:Tajik th:Thai tk:Turkmen tl:Tagalog
    tr:Turkish tt:Tatar uk:Ukrainian ur:Urdu uz:Uzbek vi:Vietnamese yi:Yiddish yo:Yoruba yue:Cantonese zh:Chinese"""
_LANGUAGES = dict(each.split(":") for each in _NAMES.split())


def clip_transcript(row: Mapping[str, Any]) -> str | None:
    """The transcript that goes with a clip: empty if nobody speaks, None if it has none."""
    text: str | None = row.get("transcript") if row.get(EDITED) is None else row[EDITED]
    return text


def language_name(row: Mapping[str, Any]) -> str | None:
    """The English name of the language that is spoken."""
    code = row.get("transcript_language")
    return _LANGUAGES.get(code, code) if code else None


def words_between(row: Mapping[str, Any], start_s: float, end_s: float) -> str:
    """The part of the transcript whose words have their middle in [start_s, end_s) of the stored clip."""
    text = clip_transcript(row) or ""
    words = list(WORD.finditer(text))
    middles = _middles_s([word[0] for word in words], row.get("transcript_words") or (), row.get("duration_s") or end_s)
    inside = [word for word, middle in zip(words, middles, strict=True) if start_s <= middle < end_s]
    return text[inside[0].start() : inside[-1].end()] if inside else ""


def _middles_s(words: Sequence[str], timed: Sequence[Mapping[str, Any]], duration_s: float) -> list[float]:
    """The middle of each word. Words that an edit brought share the time of those they replace, or of the gap."""
    matcher = SequenceMatcher(None, [_bare(each["word"]) for each in timed], list(map(_bare, words)), autojunk=False)
    middles: list[float] = []
    for _, first, stop, new_first, new_stop in matcher.get_opcodes():
        count = new_stop - new_first
        if count == stop - first:
            middles += [(each["start_s"] + each["end_s"]) / 2 for each in timed[first:stop]]
            continue
        if stop > first:
            start_s, end_s = timed[first]["start_s"], timed[stop - 1]["end_s"]
        else:
            start_s = timed[first - 1]["end_s"] if first else 0.0
            end_s = timed[first]["start_s"] if first < len(timed) else duration_s
        middles += [start_s + (end_s - start_s) * (place + 0.5) / count for place in range(count)]
    return [min(middle, duration_s - 1e-3) for middle in middles]  # a range excludes its end


def _bare(word: str) -> str:
    return re.sub(r"\W", "", word).casefold()

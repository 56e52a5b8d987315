"""The encoding of a text file that people saved: Unicode by its marks, else the code page in which it reads as words.

Any bytes decode in a code page, and a caption is too short for statistics. So each page is asked whether the text
obeys the spelling of a language that uses it, and an answer counts only if no other page gives another such text.
charset-normalizer is no replacement: it reads short French and Russian captions wrongly, without an error.
"""

import codecs
import locale
import re
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from functools import partial

WESTERN = "cp1252"
_PAGES_BY_LANGUAGE = {
    "cp1250": "bs cs hr hu pl ro sk sl sq", "cp1251": "be bg kk mk ru sr uk", "cp1253": "el", "cp1254": "az tr",
    "cp1255": "he", "cp1256": "ar fa ur", "cp1257": "et lt lv", "cp1258": "vi", "cp874": "th", "cp932": "ja",
    "cp949": "ko", "cp950": "zh_HK zh_TW", "gbk": "zh", WESTERN: "ca da de es fi fr is it nb nl nn no pt sv",
}  # fmt: skip
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # it begins with UTF-16's
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_SAMPLE_BYTES = 4096
_PUNCTUATION = re.compile(
    r"[\xa0°®\u2013\u2014\u2019…]"
    r"|(?<![A-Za-z])[«»€£©№\u2018“„•¿¡]|[«»€£©№\u2018“”•](?![A-Za-z])"  # these do not stand inside a word
)
_CONTROLS = re.compile("[\x00-\x08\x0e-\x19\x1b]")

# The letters beyond ASCII of each language, without those so rare that they would only make other languages uncertain.
_WESTERN = "àâçéèêëîïôùûüœ äöüßé áéíñóúüªº áâãàçéêíóôõúªº àèéìòù åäöé æøåé éëïö àçéèíïòóúü· áæéíóöúðþý"
_CENTRAL = "ąćęłńóśźż áčďéěíňóřšťúůýž áäčďéíľňóôšťúýž áéíóöőúüű ăâîşţ čćđšž"
_TURKISH = "çğıöşüâîİ"
_BALTIC = "ąčęėįšųūž āčēģīķļņšūž äöõüšž"
_CYRILLIC = "а-яё а-щьюяєіїґ а-ик-шђјљњћџѓѕќ а-яёіў"
_GREEK = "ά-ία-ωϊό-ώΐ"
_WESTERN_WORDS = re.compile(
    r"\b(the|and|with|of|les|la|des|une?|dans|sur|avec|est|der|die|das|und|eine?[mnr]?|mit|im|auf|ist|el|los|las|una"
    r"|con|del|por|que|en|il|di|che|della|nel|uma?|com|em|het|een|van|og|och|til|med|det)\b",
    re.I,
)
"""Frequent short words. They tell Western text from Central European or Baltic text with the same bytes."""
_RARE_PAGES = ("cp850", "mac-roman", "iso8859-2", "cp866")
"""They cast no doubt on text that reads as Western: most of it would fit one of them too."""


def unicode_encoding(head: bytes) -> str | None:
    """UTF-16 or UTF-32, by the byte-order mark or the null bytes in a file's beginning. None for all else."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return encoding
    if head[:4].count(0) == 3:
        return "utf-32-le" if head[0] else "utf-32-be"
    first, second = head[:_SAMPLE_BYTES:2].count(0), head[1:_SAMPLE_BYTES:2].count(0)
    is_lopsided = max(first, second) > 4 * min(first, second) + 1  # each space and ASCII letter has a null
    if b"\0" not in head[:2] and not is_lopsided:
        return None
    return "utf-16-be" if first > second else "utf-16-le"


def is_text(text: str) -> bool:
    """False for binary data, and for 7-bit encodings that switch alphabets by escape sequences."""
    return not _CONTROLS.search(text)


def code_page(data: bytes) -> str | None:
    """The code page of text that is not UTF-8, where that is certain.

    Of several that are possible, the one of this machine's language is taken.
    """
    readings = {page: text for page in _SPELLINGS if (text := _reading(data, page)) is not None}
    if (local := _local_page()) in readings:
        return local
    if WESTERN in readings and _WESTERN_WORDS.search(readings[WESTERN]):
        return WESTERN
    if WESTERN in readings:
        readings = {page: text for page, text in readings.items() if page not in _RARE_PAGES}
    return next(iter(readings)) if len(set(readings.values())) == 1 else None


def likely_code_page(data: bytes) -> str | None:
    """As `code_page`, but a mixture of languages may be in the code page of this machine, or the Western one."""
    if page := code_page(data):
        return page
    page = _local_page() or WESTERN
    with suppress(UnicodeDecodeError):
        text = data.decode(page)
        if page != WESTERN or not re.search(r"[^\x00-\x7f]{4}", _PUNCTUATION.sub(" ", text)):
            return page
    return None


def _local_page() -> str | None:
    region = locale.getlocale()[0] or ""
    for language in (region, region.partition("_")[0]):
        for page, languages in _PAGES_BY_LANGUAGE.items():
            if language in languages.split():
                return page
    return None


def _reading(data: bytes, page: str) -> str | None:
    """The text in this code page; None if no language would write it."""
    try:
        text = data.decode(page)
    except UnicodeDecodeError:
        return None
    return text if is_text(text) and _SPELLINGS[page](_PUNCTUATION.sub(" ", text)) else None


def _foreign(text: str) -> str:
    return re.sub(r"[\x00-\x7f]+", "", text)


def _in_one_alphabet(text: str, alphabets: str) -> bool:
    letters = _foreign(text).replace("İ", "ı").lower()
    return any(re.fullmatch(f"[{each}]*", letters) for each in alphabets.split())


def _has_usual_case(text: str) -> bool:
    """No word with other than ASCII letters has a capital in its middle, unless it is all capitals."""
    words = (word for word in re.findall(r"[^\W\d_]+", text) if not word.isascii())
    return all(word.isupper() or word[1:] == word[1:].lower() for word in words)


def _touches_latin(text: str) -> bool:
    return bool(re.search(r"[A-Za-z][^\x00-\x7f]|[^\x00-\x7f][A-Za-z]", text))


def _is_latin(text: str, alphabets: str, never: str = "$.") -> bool:
    """`never`: a pattern that the languages do not write."""
    if re.search(never, text):
        return False
    has_foreign_word = re.search(r"(?<![A-Za-z])[^\x00-\x7f]{3}(?![A-Za-z])", text)
    return _in_one_alphabet(text, alphabets) and _has_usual_case(text) and not has_foreign_word


def _is_cased_script(text: str, alphabets: str, never: str) -> bool:
    letters = _foreign(text)
    if (
        len(letters) < 2
        or _touches_latin(text)
        or re.search(never, text)
        or 2 * sum(map(str.isupper, letters)) > len(letters)
    ):
        return False
    return _in_one_alphabet(text, alphabets) and _has_usual_case(text)


def _is_caseless_script(text: str, letters: str, never: str) -> bool:
    return bool(re.fullmatch(f"[{letters}]*", _foreign(text))) and not (_touches_latin(text) or re.search(never, text))


def _is_east_asian(text: str, encoding: str, common: range, symbols: range) -> bool:
    """Nine in ten of its characters are the frequent ones, which these standards put into one block of codes."""
    characters = _foreign(text)
    codes = [int.from_bytes(each.encode(encoding, "replace")) for each in characters]
    frequent = sum(code in common or code in symbols for code in codes)
    has_words = re.search(r"[^\x00-\x7f]{2}", text) and not re.search(
        r"[a-z][^\x00-\x7f]{1,2}[a-z]|'[^\x00-\x7f]{1,2}[a-z]", text
    )
    return bool(has_words) and 10 * frequent >= 9 * len(codes)


def _is_euc_jp(text: str) -> bool:
    """Without kana it is far more likely to be Chinese, whose frequent characters have the same codes."""
    has_kana = bool(re.search("[\u3041-\u30ff]", text))
    return has_kana and _is_east_asian(text, "euc-jp", common=range(0xB0A1, 0xCFD4), symbols=range(0xA1A1, 0xA5F7))


def _is_vietnamese(text: str) -> bool:
    has_tones = unicodedata.normalize("NFC", text) != text
    return has_tones and _is_latin(text, "àáâăèéêíóôơùúưđ\u0300\u0301\u0303\u0309\u0323")


_is_cyrillic = partial(_is_cased_script, alphabets=_CYRILLIC, never=r"\b[ъыь]|[аеиоуыэюя][ъыь]|[бвгджзклмнпрстфхцчшщ]й")
_SPELLINGS: dict[str, Callable[[str], bool]] = {
    WESTERN: partial(_is_latin, alphabets=_WESTERN),
    "cp1250": partial(_is_latin, alphabets=_CENTRAL, never=r"\b[čňě]\b|ń[aeiou]|ăo"),
    "cp1254": partial(_is_latin, alphabets=_TURKISH),
    "cp1257": partial(_is_latin, alphabets=_BALTIC, never=r"[čģķņ]\b|\b[ąę]\b"),
    "cp1258": _is_vietnamese,
    "iso8859-2": partial(_is_latin, alphabets=_CENTRAL),
    "cp850": partial(_is_latin, alphabets=_WESTERN),
    "mac-roman": partial(_is_latin, alphabets=_WESTERN),
    "cp1251": _is_cyrillic,
    "koi8-r": _is_cyrillic,
    "cp866": _is_cyrillic,
    "cp1253": partial(_is_cased_script, alphabets=_GREEK, never=r"ς\w|σ\b"),
    "cp1255": partial(
        _is_caseless_script, letters="\u05d0-\u05f4\u200e\u200f", never="[\u05da\u05dd\u05df\u05e3\u05e5]\\w"
    ),
    "cp1256": partial(_is_caseless_script, letters="\u060c-\u06d2\u200c-\u200f", never="\\b[\u0629\u0649]|\u0629\\w"),
    "cp874": partial(_is_caseless_script, letters="\u0e01-\u0e4d", never="(?<![\u0e01-\u0e4d])[\u0e30-\u0e3a]"),
    "gbk": partial(_is_east_asian, encoding="gb2312", common=range(0xB0A1, 0xD7FA), symbols=range(0xA1A1, 0xA3FF)),
    "cp950": partial(_is_east_asian, encoding="big5", common=range(0xA440, 0xC67F), symbols=range(0xA140, 0xA344)),
    "cp949": partial(_is_east_asian, encoding="euc-kr", common=range(0xB0A1, 0xC8FF), symbols=range(0xA1A1, 0xA3FF)),
    "cp932": partial(_is_east_asian, encoding="shift-jis", common=range(0x889F, 0x9873), symbols=range(0x8140, 0x8397)),
    "euc-jp": _is_euc_jp,
}

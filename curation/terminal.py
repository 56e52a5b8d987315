"""Output to a terminal or pipe whose encoding lacks some characters, such as the narrow space in `1 234`."""

import codecs
import io
import sys
import unicodedata

_HANDLER = "clipmill-nearest"
_LOOK_ALIKES = {"\u2013": "-", "\u2014": "-", "\u2212": "-", "\u00d7": "x", "\u00b7": "-", "\u2192": "->"}
_UNDECODED_BYTES = range(0xDC80, 0xDD00)  # as Python keeps them in a file's name


def tolerate_any_text() -> None:
    """Make standard output and error write a substitute for such a character, instead of failing."""
    codecs.register_error(_HANDLER, _substitute)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
            stream.reconfigure(errors=_HANDLER)


def _substitute(error: UnicodeError) -> tuple[str | bytes, int]:
    """Return a look-alike for a space or a sign. A letter is escaped, so that a file's name stays unambiguous."""
    assert isinstance(error, UnicodeEncodeError)
    character, rest = error.object[error.start], error.start + 1
    if ord(character) in _UNDECODED_BYTES:
        return character.encode("ascii", "surrogateescape"), rest
    plain = _LOOK_ALIKES.get(character) or unicodedata.normalize("NFKC", character)
    return plain.encode("ascii", "backslashreplace").decode(), rest

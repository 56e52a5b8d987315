"""Text as people saved or pasted it."""

import re

import chardet

# ----------------------------------------------------------------------------------------------------------------------
# The encoding of a text file that people saved.


def encoding_of(data: bytes, named: str | None = None) -> str:
    """Return Python's name of the encoding. `named`: the user's choice for text that is not Unicode.

    Raises:
        UnicodeError: the data is not text.
    """
    found = chardet.detect(
        data,
        encoding_era=chardet.EncodingEra.MODERN_WEB,  # the code pages of DOS and old Macs win on short Western text
        max_bytes=len(data) + 1,
        prefer_superset=True,
        compat_names=False,
    )["encoding"]
    if found is None:
        raise UnicodeError("it is not text, or it is damaged")
    return found if is_unicode(found) else named or found


def is_unicode(encoding: str) -> bool:
    return encoding.startswith("utf-")


# ----------------------------------------------------------------------------------------------------------------------
# Remove from a text what only a terminal or a C program would read. Captions pasted from a log have such things.

_ESCAPE_SEQUENCE = re.compile(
    r"\x1b\[[0-?]*[ -/]*[@-~]"  # ECMA-48's control sequences, such as colours
    r"|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)"  # a link or a window's title
    r"|\x1b[()][0-9A-Z]"  # a choice of character set, with which `tput` resets colours
)
_SEPARATOR = re.compile(r"[\x0b\x0c\x1c-\x1f\x85]")
_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1b\x7f-\x9f]")


def without_controls(text: str) -> str:
    """Return the text without escape sequences and control characters. Tabs and line ends stay."""
    plain = _ESCAPE_SEQUENCE.sub("", text)
    plain = _SEPARATOR.sub(" ", plain)
    plain = _CONTROL.sub("", plain)
    return text if plain == text else plain.strip()

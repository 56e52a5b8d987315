"""Remove from a text what only a terminal or a C program would read. Captions pasted from a log have such things."""

import re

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

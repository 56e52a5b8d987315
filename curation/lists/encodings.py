"""The encoding of a text file that people saved."""

import chardet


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

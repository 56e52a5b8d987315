"""Tell a quoted cell from text that begins with a quotation mark. `cut`, `awk` and web corpora write TSV unquoted.

Read as CSV, the caption `"Slow down` would take in all rows up to one that ends in `17"`.
"""

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from curation.dataset._list_limits import LINE_BYTES
from curation.fetch.signature import VIDEO_SUFFIXES

_INSIDE = '[^"]*(?:""[^"]*)*'
_VIDEO_FILE = re.compile(rf"(?i)\S\.({'|'.join(VIDEO_SUFFIXES)})\b")
_BEFORE_TAB = re.compile(rf'(?i)[^\t"]*(\.({"|".join(VIDEO_SUFFIXES)})|://[^\s"]+)\t')  # begins a row that is short


def with_literal_quotes(lines: Iterable[str], separator: str, width: int, warn: Callable[[int], None]) -> Iterator[str]:
    """Yield the lines of a table, those of a TSV whose quotation marks are text escaped for a CSV reader.

    Other tables must follow the rules of CSV. `warn` gets the index of a line whose quoted cell seems to hold rows.
    """
    is_tsv, mark = separator == "\t", re.escape(separator)
    cell = rf'(?:"{_INSIDE}"|(?!")[^{mark}\r\n]*)'
    whole, unclosed = re.compile(rf"{cell}(?:{mark}{cell})*[\r\n]*"), re.compile(rf'(?:{cell}{mark})*"{_INSIDE}')
    left, ahead, number = iter(lines), deque[str](), 0

    def is_row(line: str) -> bool:
        is_full = line.count(separator) >= width - 1
        return bool(is_full or _BEFORE_TAB.match(line)) if is_tsv else is_full and bool(_VIDEO_FILE.search(line))

    while (line := ahead.popleft() if ahead else next(left, None)) is not None:
        record, size, has_rows = [line], len(line), False
        is_plain = '"' not in line or (not is_tsv and line.count('"') % 2 == 0) or whole.fullmatch(line)
        is_open = not is_plain and unclosed.fullmatch(line)
        while is_open and size < LINE_BYTES and (later := ahead.popleft() if ahead else next(left, None)) is not None:
            record.append(later)
            size += len(later)
            has_rows |= separator in line and is_row(later)
            is_open = not (is_tsv and has_rows) and unclosed.fullmatch(f'"{later}')
        if is_tsv and not is_plain and (has_rows or not whole.fullmatch("".join(record))):
            ahead.extendleft(reversed(record[1:]))
            record = [_escaped(line)]
        elif has_rows:
            warn(number)
        number += len(record)
        yield from record


def _escaped(line: str) -> str:
    cells = line.rstrip("\r\n").replace('"', '""').split("\t")
    return "\t".join(f'"{cell}"' for cell in cells) + "\n"

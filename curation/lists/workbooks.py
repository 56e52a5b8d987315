"""Read the sheets of a workbook in a process of its own, with a cap on its memory.

A few bytes can repeat a cell a billion times, or put one into a sheet's far corner. Calamine then allocates the whole
area before it can be asked for its size, and aborts its process if that fails.
"""

import marshal
import resource
import subprocess
import sys
from contextlib import suppress
from io import BytesIO
from typing import IO

from python_calamine import load_workbook

_ALWAYS_CELLS, _CELLS_PER_BYTE = 1_000_000, 20  # a filled cell takes a byte or more; empty ones between them count too
_ALWAYS_MEMORY_BYTES, _MEMORY_PER_BYTE = 512 << 20, 500
_UNREADABLE = 3  # an exit code


def read_sheets(file: IO[bytes], name: str) -> list[list[list[str]]]:
    """Return the rows of each sheet, from A1, with the cells as it shows them. Raises ListError."""
    from curation.lists.files import ListError  # the other process does not need this package

    done = subprocess.run([sys.executable, "-P", __file__], input=file.read(), capture_output=True, check=False)
    if done.returncode == _UNREADABLE:
        why = done.stdout.decode(errors="replace")
        raise ListError(f"{name}: not a readable workbook ({why}); save it as .xlsx or .csv")
    if done.returncode:
        way_out = "delete repeated rows and stray cells, or save it as .csv"
        raise ListError(f"{name}: its sheets expand to more than the limit for a workbook of its size; {way_out}")
    sheets: list[list[list[str]]] = marshal.loads(done.stdout)
    return sheets


def _sheets(data: bytes) -> list[list[list[str]]]:
    """Raises MemoryError beyond the limits, unless the process is aborted first."""
    cells = max(_ALWAYS_CELLS, _CELLS_PER_BYTE * len(data))
    book, sheets = load_workbook(BytesIO(data)), []
    for sheet in map(book.get_sheet_by_name, book.sheet_names):
        last_row, last_column = sheet.end or (0, 0)
        cells -= (last_row + 1) * (last_column + 1)
        if cells < 0:
            raise MemoryError
        sheets.append([list(map(_shown, row)) for row in sheet.to_python(skip_empty_area=False)])
    return sheets


def _shown(cell: object) -> str:
    """A cell as its sheet shows it: numbers are kept there with a fraction."""
    return f"{cell:.0f}" if isinstance(cell, float) and cell.is_integer() else str(cell)


def _main() -> None:
    data = sys.stdin.buffer.read()
    most_bytes = _ALWAYS_MEMORY_BYTES + _MEMORY_PER_BYTE * len(data)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(ValueError):  # the user's own cap is lower, or this is macOS
        resource.setrlimit(resource.RLIMIT_AS, (most_bytes, most_bytes))
    try:
        sys.stdout.buffer.write(marshal.dumps(_sheets(data)))
    except MemoryError:
        raise
    except BaseException as error:  # also Rust's panics, which are no Exception
        print(error, end="")
        sys.exit(_UNREADABLE)


if __name__ == "__main__":
    _main()

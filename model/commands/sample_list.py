"""The list of `clipmill sample many`: one video per row, checked as a whole before a model is loaded."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import click

from curation.dataset.lists import ListError, NoColumn
from curation.dataset.lists import read_list as read_rows
from curation.fetch.location import on_disk

_NAME = re.compile(r"[\w][\w .,()-]{0,127}")
_MOST_BYTES = 200  # of the 255 of most file systems; suffixes and the unfinished file's name need some


@dataclass(frozen=True)
class Wanted:
    """One row: the video's name, what it is made of, and its seed."""

    name: str
    prompt: str
    image: Path | None
    seed: int


def read_list(path: Path, *, column: str, seed: int, also: str | None = None) -> list[Wanted]:
    """The rows of a list with the columns `name`, `column` (`prompt` or `image`) and, where it has one, `seed`.

    Args:
        seed: of the first row, where there is no column for it; the next row has the next one.
        also: the other of the two columns, if the model takes that too.

    Raises:
        click.UsageError: not such a list (`curation.dataset.lists`), a name twice or that can be no file name, an image
            that is not there. Images are named from the list's own folder.
    """

    def wrong(line: int, text: str) -> click.UsageError:
        return click.UsageError(f"{path}, line {line}: {text}")

    found: dict[str, Wanted] = {}
    try:
        with open(path, "rb") as file:
            tables = read_rows(file, str(path), ["name", column], optional=["seed", *filter(None, [also])])
            rows = [row for table in tables for row in table.to_pylist()]
    except OSError as error:
        raise click.UsageError(f"{path}: {error.strerror}") from error
    except NoColumn as error:
        raise click.UsageError(f"{error}; this model wants name,{column}") from error
    except ListError as error:
        raise click.UsageError(str(error)) from error
    for number, row in enumerate(rows):
        line, name, content = row["line"], row["name"] or "", row[column] or ""
        if not _NAME.fullmatch(name):
            raise wrong(line, f"{name!r} is not a valid file name: letters, digits, spaces and - _ . , ( )")
        if len(name.encode()) > _MOST_BYTES:
            raise wrong(line, f"the name {name} is too long for a file")
        if name in found:
            raise wrong(line, f"the name {name} is there already")
        cells = {column: content} | ({also: row[also] or ""} if also else {})
        image = Path(on_disk(str(path.parent / Path(cells["image"]).expanduser()))) if cells.get("image") else None
        if not content or (image is not None and not image.is_file()):
            raise wrong(line, f"no {column}" if not content else f"{image}: no such file")
        given = row["seed"]
        if given and not re.fullmatch(r"\d{1,18}", given):
            raise wrong(line, f"the seed {given!r} is not an integer")
        found[name] = Wanted(name, cells.get("prompt", ""), image, int(given) if given else seed + number)
    if not found:
        raise click.UsageError(f"{path}: holds no rows")
    return list(found.values())

"""Read the JSON records that Clipmill stores, and tell a damaged one from one that a newer version has written.

A record names its format with a number, which is 1 where it names none. Unknown keys are ignored, and are lost when the
record is written again. A change that an older reader must not ignore therefore raises the number.
"""

from __future__ import annotations

import json
from functools import cache
from typing import TYPE_CHECKING, Any, cast

from curation.url_secrets import PublicError

if TYPE_CHECKING:
    from pydantic import TypeAdapter


class DamagedRecord(PublicError, ValueError):
    """A record is not what any version writes. The message names the file, and the caller adds the way out."""


class NewerFormat(PublicError, OSError):
    """A record needs a newer Clipmill. Like any file that cannot be read, it must be neither replaced nor deleted."""


def parse_record[Record](
    kind: type[Record], data: bytes | str | dict[str, Any], where: object, *, newest: int = 1, key: str = "format"
) -> Record:
    """Return a stored record, with the types of its values checked.

    Args:
        kind: a dataclass or a named tuple, which may hold dataclasses. `dict` gives all keys as they are stored.
        data: the content of the file, or the `dict` that was parsed from it.
        where: names the file in messages.
        newest: the highest format that the caller understands.
        key: the key that has the format's number.

    Raises:
        DamagedRecord, NewerFormat
    """
    try:
        fields = data if isinstance(data, dict) else json.loads(data)
    except ValueError as error:
        raise DamagedRecord(f"{where} is damaged ({error})") from None
    if not isinstance(fields, dict):
        raise DamagedRecord(f"{where} is damaged (it is no JSON object)")
    number = fields.get(key, 1)
    if not isinstance(number, int) or number < 1:
        raise DamagedRecord(f"{where} is damaged ({key}: {number!r} is no format's number)")
    if number > newest:
        raise NewerFormat(f"{where} was written by a newer Clipmill, in format {number}; upgrade this one")
    return cast(Record, fields if kind is dict else _validate(kind, fields, where))


def _validate(kind: type, fields: dict[str, Any], where: object) -> Any:
    from pydantic import ValidationError  # slow to import, and most workers never read a record

    if names := getattr(kind, "_fields", None):  # pydantic refuses unknown keys of a named tuple in any case
        fields = {name: fields[name] for name in names if name in fields}
    try:
        return _adapter(kind).validate_python(fields, extra="ignore")
    except ValidationError as error:
        first = error.errors()[0]
        place = ".".join(map(str, first["loc"]))
        raise DamagedRecord(f"{where} is damaged ({place}: {first['msg']})") from None


@cache
def _adapter(kind: type) -> TypeAdapter[Any]:
    from pydantic import TypeAdapter

    return TypeAdapter(kind)

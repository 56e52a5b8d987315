"""Thrift's compact protocol, in which a Parquet footer is written. Arrow reads a footer, but cannot change one.

No schema is needed: fields that this code does not know are written back as they were read.
"""

import io
from dataclasses import dataclass
from typing import Any, NamedTuple

_TRUE, _FALSE, _BYTE, _I16, _I32, _I64, _DOUBLE, _BINARY, _LIST, _SET, _MAP, _STRUCT = range(1, 13)
_FIXED_BYTES = {_TRUE: 1, _FALSE: 1, _BYTE: 1, _DOUBLE: 8}
_NIBBLE = 15


@dataclass
class Field:
    """Its `value` is an int, bytes, `Items` or a `Struct`. A boolean has none, because its `kind` says which it is."""

    kind: int
    value: Any


class Items(NamedTuple):
    """A list."""

    kind: int
    values: list[Any]


Struct = dict[int, Field]
"""Fields by their id."""


def read_struct(source: io.BytesIO) -> Struct:
    """Read one struct. It must be whole, and have no map."""
    struct, number = Struct(), 0
    while header := source.read(1)[0]:
        step, kind = divmod(header, 16)
        number = number + step if step else _read(source, _I16)
        struct[number] = Field(kind, None if kind in (_TRUE, _FALSE) else _read(source, kind))
    return struct


def struct_bytes(struct: Struct) -> bytes:
    """Encode a struct."""
    pieces, before = [], 0
    for number, field in struct.items():
        if 0 < number - before <= _NIBBLE:
            pieces.append(bytes([16 * (number - before) + field.kind]))
        else:
            pieces.append(bytes([field.kind]) + _encoded(_I16, number))
        if field.value is not None:
            pieces.append(_encoded(field.kind, field.value))
        before = number
    return b"".join(pieces) + b"\0"


def _read(source: io.BytesIO, kind: int) -> Any:
    if kind in _FIXED_BYTES:
        return source.read(_FIXED_BYTES[kind])
    if kind in (_I16, _I32, _I64):
        zigzag = _read_varint(source)
        return (zigzag >> 1) ^ -(zigzag & 1)
    if kind == _BINARY:
        return source.read(_read_varint(source))
    if kind in (_LIST, _SET):
        size, inner = divmod(source.read(1)[0], 16)
        if size == _NIBBLE:
            size = _read_varint(source)
        return Items(inner, [_read(source, inner) for _ in range(size)])
    if kind == _STRUCT:
        return read_struct(source)
    raise ValueError(f"no Parquet footer has the Thrift type {kind}")


def _encoded(kind: int, value: Any) -> bytes:
    if kind in _FIXED_BYTES:
        return bytes(value)
    if kind in (_I16, _I32, _I64):
        return _varint((value << 1) ^ (value >> 63))
    if kind == _BINARY:
        return _varint(len(value)) + bytes(value)
    if kind == _STRUCT:
        return struct_bytes(value)
    size = len(value.values)
    header = bytes([16 * min(size, _NIBBLE) + value.kind]) + (_varint(size) if size >= _NIBBLE else b"")
    return header + b"".join(_encoded(value.kind, each) for each in value.values)


def _read_varint(source: io.BytesIO) -> int:
    number = shift = 0
    while (byte := source.read(1)[0]) >= 128:
        number |= (byte - 128) << shift
        shift += 7
    return number | byte << shift


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number >= 128:
        encoded.append(128 + number % 128)
        number >>= 7
    return bytes([*encoded, number])

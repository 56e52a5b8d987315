"""Files that are in memory, for Arrow to read."""

import pyarrow as pa


def arrow_file(content: bytes) -> pa.BufferReader:
    """The content as a file, copied into memory of Arrow's own.

    Arrow's threads let go of what they have read a moment after the table is there. Were it Python's memory, they would
    need Python for that, and a program that ends right then would be aborted.
    """
    copy = pa.allocate_buffer(len(content))  # a growing stream would keep up to twice as much
    pa.FixedSizeBufferWriter(copy).write(content)
    return pa.BufferReader(copy)

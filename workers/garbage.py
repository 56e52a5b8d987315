"""Python's garbage collector in a process that belongs to a job."""

import atexit
import gc

_NEW_OBJECTS = 50_000  # between collections; at Python's 700, it goes through the imported modules again and again


def collect_rarely() -> None:
    """Collect less often."""
    gc.set_threshold(_NEW_OBJECTS)


def skip_last_collection() -> None:
    """End the process sooner. Call it only after success: after an error, DuckDB would report leaked objects."""
    atexit.register(gc.freeze)

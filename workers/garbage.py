"""Python's garbage collector in a process that belongs to a job."""

import gc

_NEW_OBJECTS = 50_000  # between collections; at Python's 700, it goes through the imported modules again and again


def collect_rarely() -> None:
    """Collect less often."""
    gc.set_threshold(_NEW_OBJECTS)

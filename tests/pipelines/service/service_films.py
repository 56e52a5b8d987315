"""Films for jobs that run long enough to be disturbed."""

from pathlib import Path

from tests.media import film


def write_films(folder: Path, number: int) -> Path:
    """Real films, each with a byte more than the one before it, so that they are not duplicates."""
    folder.mkdir()
    for k in range(number):
        (folder / f"{k:03d}.mp4").write_bytes(film("bikes.mp4").read_bytes() + b"\0" * (8 + k))
    return folder

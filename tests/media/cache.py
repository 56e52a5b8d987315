"""Films are made once, and kept by their recipe."""

import functools
import hashlib
import importlib.metadata
import os
import shutil
import time
from pathlib import Path

import cv2


def kept_film(suffix: str, recipe: tuple[object, ...]) -> Path | None:
    """Where the tests keep the film that this recipe gives, so that it is made once for all of them and all their runs.

    Benchmarks, whose films are many and long, keep none.
    """
    folder = kept_films() if "PYTEST_VERSION" in os.environ else None
    return folder and folder / f"{hashlib.sha256(repr(recipe).encode()).hexdigest()[:32]}{suffix}"


@functools.cache
def kept_films() -> Path:
    """A folder for films as this package and these versions make them; those that others made last day or before go."""
    versions = [importlib.metadata.version(name) for name in ("av", "scikit-video")] + [cv2.__version__]
    code = b"".join(file.read_bytes() for file in sorted(Path(__file__).parent.glob("*.py")))
    makers = hashlib.sha256(code + repr(versions).encode()).hexdigest()[:16]
    folder = Path(__file__).parents[2] / ".pytest_cache/films" / makers
    for old in folder.parent.glob("*"):
        if old != folder and old.stat().st_mtime < time.time() - 86400:
            shutil.rmtree(old, ignore_errors=True)
    folder.mkdir(parents=True, exist_ok=True)
    return folder

"""A tiny model for each task, and two images."""

from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from tests.model.commands.sample_command import succeed


@pytest.fixture(scope="session")
def work(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("sample")
    for task, frames in (("text-to-video", 4), ("image-to-video", 4), ("interpolation", 5), ("orbit", 4)):
        made = succeed("init", task, folder / task, "--tiny", "--frames", frames)
        assert "RANDOM WEIGHTS" in made.output
    y, x = np.mgrid[:40, :60]
    Image.fromarray(np.stack([x * 4, y * 6, (x + y) * 2], -1).astype(np.uint8)).save(folder / "a.png")
    Image.fromarray(np.stack([y * 6, x * 4, (x - y) % 60 * 4], -1).astype(np.uint8)).save(folder / "b.png")
    return folder

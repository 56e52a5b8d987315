"""Makes datasets with the preset `clean`: `tests/stored/preset/COMMIT.tar.xz`.

python -m tests.stored.make_preset          # in a checkout of the release, with its own environment

videos/     pans over textures, from sharp to blurred, so that another threshold keeps other clips
dataset/    they, curated with CURATE
parts/0/    the first of two partitions of the same job, where the release has partitions
"""

from pathlib import Path

import cv2
import numpy as np
from click.testing import CliRunner

from pipelines.commands.main import main as clipmill
from tests.model.training.training_shards import encode
from tests.stored.list_names import release
from tests.stored.stored import PLACE, alone, pack

BLURS_PX = (0.3, 0.5, 0.58, 0.65, 0.72, 0.8, 2.0)
CHANGES = ("clips.min=1s", "scores.text=off", "decision.rules.slideshow.max=1", "decision.rules.split_screen.max=1")
CURATE = ("curate", str(PLACE / "videos"), "--preset", "clean", *(f"--set={change}" for change in CHANGES))


def main() -> None:
    """Make everything, and pack it."""
    with alone() as place:
        (place / "videos").mkdir()
        for seed, blur_px in enumerate(BLURS_PX):
            (place / f"videos/{seed}.mp4").write_bytes(pan(seed, blur_px))
        done = CliRunner().invoke(clipmill, [*CURATE, "-o", str(place / "dataset")])
        assert done.exit_code == 0, done.output
        CliRunner().invoke(clipmill, [*CURATE, "-o", str(place / "parts/0"), "--partition", "0/2"])
        pack(place, Path(__file__).parent / "preset" / f"{release()}.tar.xz")


def pan(seed: int, blur_px: float) -> bytes:
    """A video of patches of many sizes, with the grain of a photograph."""
    random = np.random.default_rng(seed)
    layers = (random.normal(0, 22, (side, 2 * side, 3)) for side in (3, 7, 17))
    image = 120 + sum(cv2.resize(layer, (288, 144), interpolation=cv2.INTER_NEAREST) for layer in layers)
    image = cv2.GaussianBlur(image + random.normal(0, 8, image.shape), (0, 0), blur_px).clip(0, 255).astype(np.uint8)
    return encode(np.stack([image[:, left : left + 256] for left in range(30)]), rate=24)


if __name__ == "__main__":
    main()

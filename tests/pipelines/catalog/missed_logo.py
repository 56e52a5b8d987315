"""A dataset whose clips have a magenta logo in the upper right corner, which the scores have missed."""

from pathlib import Path

from tests.pipelines.decisions import decide
from tests.pipelines.export.cropping import SIDES, footage
from tests.synthetic import make_dataset

LOGO = (0.875, 0.04, 0.97, 0.19)
RULES = {"overlay_left": {"max": 0.6}, "crop": "auto"}


def logo_dataset(root: Path, clips: int, sources: int) -> Path:
    """The clips go to the videos in turn. `overlay_left` rises from 0, and the last quarter of them is dropped."""
    about = {"width": 256, "height": 108, "frames": 50, "rate_fps": 25.0, "duration_s": 2.0, "has_audio": True}
    about |= {"picture_area": 1.0, "crop_area": 1.0, "overlay_area": 0.0, "overlay_boxes": []}
    for prefix in ("crop", "clean"):
        about |= {f"{prefix}_{side}": edge for side, edge in zip(SIDES, (0, 0, 1, 1), strict=True)}

    def change(number, row):
        row.update(about, overlay_left=0.8 * (number + 0.5) / clips)

    video = footage("drawbox=224:6:24:14:magenta:fill")
    make_dataset(root, clips=clips, sources=sources, films=[video], change=change)
    decide(str(root), RULES, "default")
    return root

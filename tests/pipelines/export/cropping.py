"""A dataset of real footage with bars, a logo and repeated frames, and the columns that say where they are."""

import functools
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS
from tests.media.packaged import small_bikes
from tests.synthetic import make_dataset

SIDES = ("left", "top", "right", "bottom")


@functools.cache
def footage(filters: str, options: str = "") -> bytes:
    """Two seconds of one shot at 25 fps, 256x108, with a tone, through FFmpeg filters."""
    graph = f"trim=start_frame=80:end_frame=130,setpts=PTS-STARTPTS,setsar=1,{filters}"
    with tempfile.NamedTemporaryFile(suffix=".mp4") as file:
        command = ["ffmpeg", "-v", "error", "-y", "-i", str(small_bikes()), "-f", "lavfi", "-i", "sine=d=2"]
        encoding = f"-preset veryfast -crf 20 -threads 1 {options}".split()
        subprocess.run([*command, "-vf", graph, *encoding, file.name], check=True)
        return Path(file.name).read_bytes()


def flawed_dataset(root: Path) -> Path:
    """Four clips in order: repairable, with too small a rectangle, said to be flawless, and not measured."""
    video = footage("drawbox=228:4:20:20:magenta:fill,pad=256:144:0:18:lime,fps=30")
    about = {"width": 256, "height": 144, "frames": 60, "rate_fps": 30.0, "duration_s": 2.0, "has_audio": True}
    about |= {"picture_area": 0.75, "crop_left": 0, "crop_top": 0.125, "crop_right": 1, "crop_bottom": 0.875}
    texts = {"caption_spatial": "a street", "text_area": [0.2] * 3}
    make_dataset(root, clips=4, sources=1, films=[video], change=lambda _, row: row.update(about | texts))
    boxes = [(0, 0.125, 0.875, 0.875), (0, 0.125, 0.5, 0.875), (0, 0, 1, 1)]
    rows: list[dict[str, Any]] = pq.read_table(root / "clips").to_pylist()
    for row, box, rate, text in zip(rows, boxes, (25, 30, 30), (0, 0, 0.2), strict=False):
        row |= {f"clean_{side}": edge for side, edge in zip(SIDES, box, strict=True)}
        row |= {"crop_area": (box[2] - box[0]) * (box[3] - box[1]), "true_fps": rate, "text_area_cropped": [text] * 3}
    (root / "clips/part-00001.parquet").unlink()
    pq.write_table(pa.Table.from_pylist(rows, CLIPS), root / "clips/part-00000.parquet")
    return root

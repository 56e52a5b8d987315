"""A dataset whose first clip is cut into several pieces, with frames that all differ."""

import functools
import subprocess
import tempfile
from pathlib import Path

from tests.pipelines.decisions import decide
from tests.synthetic import Row, make_dataset

WIDTH, HEIGHT = 200, 108
SECONDS = (12.6, 3.0, 1.2, 3.0)


@functools.cache
def pattern(seconds: float, fps: int) -> bytes:
    source = f"testsrc2={WIDTH}x{HEIGHT}:r={fps}:d={seconds},hue=h=25*t"
    with tempfile.NamedTemporaryFile(suffix=".mp4") as file:
        command = ["ffmpeg", "-v", "error", "-y", "-f", "lavfi", "-i", source, "-preset", "ultrafast", file.name]
        subprocess.run(command, check=True)
        return Path(file.name).read_bytes()


def long_dataset(root: Path, fps: int = 25) -> Path:
    """Four clips, each of its own video: a long one, an ordinary one, a short one, and one without a caption."""

    def change(i: int, row: Row) -> None:
        row |= {"frames": round(SECONDS[i] * fps), "rate_fps": fps, "duration_s": SECONDS[i], "has_audio": False}
        row |= {"width": WIDTH, "height": HEIGHT, "caption_short": f"clip <b>{i}</b>" if i < 3 else None}
        row["caption_short_repair"] = "none" if i < 3 else None  # else exports warn of the tags, which test escaping

    make_dataset(root, clips=4, sources=4, change=change, films=[pattern(seconds, fps) for seconds in SECONDS])
    decide(str(root), {}, "default")
    return root

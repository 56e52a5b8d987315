"""Text detectors against the boxes of MSRA-TD500 (Yao et al. 2012), which people drew in photos of signs.

    python -m tests.benchmarks.scores.msra_text FOLDER [--every 2]

FOLDER is the set's `test/`, with NAME.JPG and NAME.gt. Photos are reduced to the size of a job's frames. Boxes that the
set marks as difficult count too, since they add to the area.

The published figures are of `--every 2`, on the copy in rudolflam/comp_vision_project at 9ab5722. Its boxes enclose
whole lines, so a tighter box loses recall. Intervals resample the photos.
"""

from pathlib import Path

import cv2
import numpy as np

from curation.clips.frames import reduced
from curation.scorers.text.text_area import union_mask
from curation.scoring.scorer import KEY_FRAMES
from tests.benchmarks.harness import new_parser
from tests.benchmarks.scores.clean_text import compare


def corners(line: str) -> np.ndarray:
    """A line has the index, the difficulty, an upright box, and the box's rotation about its centre in radians."""
    left, top, width, height, angle = map(float, line.split()[2:])
    centre = (left + width / 2, top + height / 2)
    return cv2.boxPoints((centre, (width, height), np.degrees(angle)))


def labelled(path: Path) -> tuple[np.ndarray, np.ndarray]:
    """The reduced photo in RGB, and the mask of its text."""
    photo = cv2.imread(str(path), cv2.IMREAD_COLOR | cv2.IMREAD_IGNORE_ORIENTATION)
    frame = reduced(cv2.cvtColor(photo, cv2.COLOR_BGR2RGB), KEY_FRAMES.short_side)
    scale = len(frame) / len(photo)
    boxes = [scale * corners(line) for line in path.with_suffix(".gt").read_text().splitlines() if line.strip()]
    return frame, union_mask(boxes, *frame.shape[:2])


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--every", type=int, default=1, help="use one in so many photos")
    options = parser.parse_args()
    photos = [labelled(path) for path in sorted(options.folder.glob("*.JPG"))[:: options.every]]
    if not photos:
        parser.error(f"{options.folder} has no .JPG files")
    compare([frame for frame, _ in photos], [mask for _, mask in photos])


if __name__ == "__main__":
    main()

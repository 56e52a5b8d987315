"""How many faces in animation the crop's face detector finds, and how many of its boxes are false.

    python -m tests.benchmarks.scores.cartoon_faces FOLDER [WEIGHTS.npz ...]

FOLDER holds the videos of cartoon_faces.json. They are the animated tuning videos of clean_videos.json that the
detector is not trained on, with up to four model-labelled frames each. Faces below its smallest height and unsure ones
do not count. Intervals are 95 %, by video.
"""

from pathlib import Path

import numpy as np

from curation.scorers.overlays._face_network import HEIGHTS_PX, WEIGHTS, FaceNetwork
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.crop import CERTAIN_FACE
from tests.benchmarks.harness import find_listed, new_parser, print_table, read_list, with_interval
from tests.networks.overlays.faces import Labelled, boxed_frames

_FOUND, _FALSE = 0.25, 0.1  # intersection over union; a cartoon's face has no agreed outline


def _overlap(one: Rect, other: Rect) -> float:
    common = one.within(other).area
    return common / max(1, one.area + other.area - common)


def tally(network: FaceNetwork, labelled: Labelled, least: float) -> tuple[int, int, int]:
    """Return a frame's faces, those that are found with more than this probability, and the false boxes."""
    boxes = [Rect(*edges) for edges in labelled.boxes.round().astype(int).tolist()]
    faces = [box for box, sure in zip(boxes, labelled.sure, strict=True) if sure and box.height >= HEIGHTS_PX[0]]
    seen = [box for box, probability in network.find(labelled.frame[None])[0] if probability > least]
    found = sum(any(_overlap(face, box) > _FOUND for box in seen) for face in faces)
    return len(faces), found, sum(all(_overlap(box, each) < _FALSE for each in boxes) for box in seen)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("weights", type=Path, nargs="*", default=[WEIGHTS])
    options = parser.parse_args()
    videos = [list(boxed_frames(*each)) for each in find_listed(read_list("cartoon_faces"), options.folder).items()]
    print(f"{sum(map(len, videos))} frames of {len(videos)} videos")
    rows = []
    for file in options.weights:
        network = FaceNetwork(file)
        for least in (0.5, CERTAIN_FACE):
            counts = [np.sum([tally(network, each, least) for each in frames], axis=0) for frames in videos]
            faces, found, false = np.transpose(counts)
            rows.append([file.name, least, faces.sum(), with_interval(100 * found, faces, 0), false.sum()])
    print_table(["weights", "probability above", "faces", "found, %", "false boxes"], rows)


if __name__ == "__main__":
    main()

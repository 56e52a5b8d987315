"""Training examples for the face detector: mosaics of small tiles, half of them around a face.

YuNet labels the frames. It misses most cartoon faces, so videos.json has boxes for those.
"""

import pickle
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.faces import SURE_FACE, YuNet
from curation.scorers.overlays._face_network import HEIGHTS_PX, USUAL_PX
from curation.scorers.overlays._network import CELL_PX
from curation.scorers.overlays.bars import Luma, Rect, evenly
from tests.networks.overlays.footage import FPS, Shot, decoded
from tests.networks.videos import Video

_TILE_PX, _TILES = 64, 4  # each way
_FRAMES = 3  # of a shot
_POSSIBLE_FACE = 0.5
_SMALLEST_PX = 16
_PLACES = 5  # of which a tile without a face shows the most detailed
_FACES_OF_FRAME = 3  # so that a crowd does not count for more than a person
_NEAR, _UNSURE = 0.2, 0.45  # of a face's height: cells so near its centre find it, and these teach nothing


class Labelled(NamedTuple):
    """A frame with (N, 4) boxes in pixels, and whether each is sure."""

    frame: Luma
    boxes: NDArray[np.float64]
    sure: NDArray[np.bool_]


def labelled_frames(videos: Sequence[Sequence[Shot]], yunet: Path, cache: Path) -> list[Labelled]:
    """Some frames of each shot, and those from all over its video. The labels are kept in the file `cache`."""
    frames = [frame for shots in videos for frame in shots[0].others]
    frames += [frame for shots in videos for shot in shots for frame in evenly(shot.frames, _FRAMES)]
    found = pickle.loads(cache.read_bytes()) if cache.exists() else []
    if len(found) != len(frames):
        teacher = YuNet(weights=[yunet], threshold=_POSSIBLE_FACE)
        found = [teacher.detect(cv2.cvtColor(frame, cv2.COLOR_GRAY2RGB)) for frame in frames]
        cache.with_suffix(".part").write_bytes(pickle.dumps(found))
        cache.with_suffix(".part").replace(cache)
    return [
        Labelled(frame, boxes * np.tile(frame.shape[::-1], 2), scores > SURE_FACE)
        for frame, (boxes, scores) in zip(frames, found, strict=True)
    ]


def boxed_frames(path: Path, video: Video) -> Iterator[Labelled]:
    """Yield the frames of a video for which its entry in videos.json has `faces`."""
    frames = decoded(path, max(each["time_s"] for each in video["faces"]))
    for each in video["faces"]:
        frame = frames[round(each["time_s"] * FPS)].copy()
        percent = np.reshape(each["sure"] + each.get("unsure", []), (-1, 4))
        is_sure = np.arange(len(percent)) < len(each["sure"])
        yield Labelled(frame, percent / 100 * np.tile(frame.shape[::-1], 2), is_sure)


class Mosaics:
    """An endless source of them."""

    def __init__(self, frames: Sequence[Labelled], seed: int) -> None:
        self._random, self._frames = Random(seed), frames
        self._faces = [
            (each, box)
            for each in frames
            for box in each.boxes[each.sure][:_FACES_OF_FRAME]
            if box[3] - box[1] >= _SMALLEST_PX
        ]

    def example(self) -> tuple[Luma, NDArray[np.float32]]:
        """An (H, W, 1) image, and the targets of `_face_network.forward`, which are NaN where they are not known."""
        rows = [[self._tile() for _ in range(_TILES)] for _ in range(_TILES)]
        image, targets = (np.block([[tile[part] for tile in row] for row in rows]) for part in range(2))
        jpeg = cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_QUALITY, self._random.randint(40, 100)])[1]
        return np.asarray(cv2.imdecode(jpeg, cv2.IMREAD_GRAYSCALE), np.uint8)[..., None], targets

    def _tile(self) -> tuple[Luma, NDArray[np.float32]]:
        random = self._random
        if self._faces and random.random() < 0.5:
            labelled, box = random.choice(self._faces)
            scale = HEIGHTS_PX[0] * (HEIGHTS_PX[1] / HEIGHTS_PX[0]) ** random.random() / (box[3] - box[1])
            centre = (box[:2] + box[2:]) / 2 + [random.uniform(-14, 14) / scale for _ in "xy"]
        else:
            labelled, scale = random.choice(self._frames), 2 ** random.triangular(-2.3, 0.5, 0)
            centre = self._detailed_place(labelled.frame, round(USUAL_PX / 2 / scale))
        warp = cv2.getRotationMatrix2D(tuple(centre), random.gauss(0, 11), scale)
        warp[0] *= random.choice([-1, 1]) * random.uniform(0.8, 1.25)
        warp[:, 2] = _TILE_PX / 2 - warp[:, :2] @ centre
        return self._relit(_warped(labelled.frame, warp, scale)), _targets(labelled, warp)

    def _detailed_place(self, frame: Luma, reach: int) -> NDArray[np.float64]:
        """Most of a frame is too plain to be taken for a face."""
        points = [[self._random.randrange(side) for side in frame.shape[::-1]] for _ in range(_PLACES)]
        around = (Rect(*point, *point).grown(reach, reach).of(frame) for point in points)
        return np.array(points[np.argmax([cv2.meanStdDev(each)[1].item() for each in around])], float)

    def _relit(self, tile: Luma) -> Luma:
        random = self._random
        gain = random.uniform(0.45, 1.3)
        tones = 255 * np.linspace(0, 1, 256) ** np.exp(random.gauss(0, 0.35)) * gain
        tones += random.random() ** 2 * 255 * (1 - gain)
        relit: Luma = cv2.LUT(tile, tones.clip(0, 255).astype(np.uint8))
        return relit


def _warped(frame: Luma, warp: np.ndarray, scale: float) -> Luma:
    """Drawn larger and then averaged, as the smaller images in scoring are."""
    larger = min(4, max(1, round(1 / scale)))
    tile = cv2.warpAffine(frame, warp * larger, (_TILE_PX * larger,) * 2, borderMode=cv2.BORDER_REPLICATE)
    return cv2.resize(tile, (_TILE_PX, _TILE_PX), interpolation=cv2.INTER_AREA)


def _targets(labelled: Labelled, warp: np.ndarray) -> NDArray[np.float32]:
    cells = _TILE_PX // CELL_PX
    targets = np.full((5, cells, cells), np.nan, np.float32)
    targets[0] = 0
    centres = (labelled.boxes[:, :2] + labelled.boxes[:, 2:]) / 2 @ warp[:, :2].T + warp[:, 2]
    sides = (labelled.boxes[:, 2:] - labelled.boxes[:, :2]) * np.hypot(warp[:, 0], warp[:, 1])
    for number in np.flatnonzero(np.abs(centres - _TILE_PX / 2).max(axis=1) < _TILE_PX):
        way = centres[number, :, None, None] / CELL_PX - np.indices((cells, cells))[::-1]
        height, distance = sides[number, 1], CELL_PX * np.hypot(*way)
        if HEIGHTS_PX[0] / 2 < height < HEIGHTS_PX[1] * 2:
            targets[0, (distance < _UNSURE * height) & (targets[0] == 0)] = np.nan
        is_inside = np.abs(centres[number] - _TILE_PX / 2).max() < (_TILE_PX - height / 2) / 2
        if labelled.sure[number] and is_inside and HEIGHTS_PX[0] - 1 < height < HEIGHTS_PX[1] + 1:
            near = distance <= max(_NEAR * height, distance.min())
            targets[0, near], targets[1:3, near] = 1, way[:, near]
            targets[3:, near] = np.log(sides[number, :, None] / USUAL_PX)
    return targets

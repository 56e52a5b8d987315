"""A small face detector for the crop, which learned from YuNet and needs no download.

It finds faces of `HEIGHTS_PX`, and larger ones in the image at half the size, a quarter, and so on.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np

from curation.scorers.overlays._network import CELL_PX, Graph, Layer, Operations
from curation.scorers.overlays.bars import Luma, Rect
from curation.scoring.openvino_cpu import compiled, openvino

WEIGHTS = Path(__file__).with_name("faces.npz")
HEIGHTS_PX = 22, 52
USUAL_PX = 32
LAYERS = {
    "down2": Layer(1, 16, stride=2),
    "down4": Layer(16, 24, stride=2),
    "down8": Layer(24, 40, stride=2),
    "at8": Layer(40, 40),
    "wide8": Layer(40, 40, dilation=2),
    "faces": Layer(40, 5, kernel=1, hidden=False),
}
_RARITY = 4  # log odds: faces are so much rarer in footage than in the training examples
_POSSIBLE = 0.2  # probability
_SAME = 0.4  # of the smaller box, which two boxes of one face have in common


class Face(NamedTuple):
    """In one frame."""

    box: Rect
    probability: float


def forward(ops: Operations, image: Any) -> Any:
    """For each cell: the log odds of a face's centre nearby, its offset in cells, and log(its sides / `USUAL_PX`)."""
    at8 = ops.layer("down8", ops.layer("down4", ops.layer("down2", image)))
    at8 = at8 + ops.layer("at8", at8)
    return ops.layer("faces", at8 + ops.layer("wide8", at8))


class FaceNetwork:
    """Runs on one CPU thread, or on a GPU."""

    def __init__(self, weights: Path = WEIGHTS, device: str = "cpu") -> None:
        graph = Graph(weights, LAYERS)
        self._gpu = graph.on(device)
        # For any size: each shape of video has several, and compiling for one takes as long as searching a clip.
        image = openvino().opset13.parameter([1, 1, -1, -1], np.uint8)
        self._compiled = compiled(openvino().Model([forward(graph, graph.centred(image))], [image]), threads=1)

    def find(self, frames: Luma) -> list[list[Face]]:
        """Return the faces in each of (N, H, W) frames, the likeliest first."""
        candidates: list[list[Face]] = [[] for _ in frames]
        scale = 1
        while min(frames.shape[1:]) >= USUAL_PX:
            for found, cells in zip(candidates, self._cells(frames), strict=True):
                found += _faces_in(cells, scale)
            frames = np.stack([cv2.resize(each, None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA) for each in frames])
            scale *= 2
        return list(map(_distinct, candidates))

    def _cells(self, images: Luma) -> Iterable[np.ndarray]:
        if gpu := self._gpu:
            return gpu.run(lambda x: [forward(gpu, x)], images[..., None])[0]
        return (self._compiled([image[None, None]])[0][0] for image in images)


def _faces_in(cells: np.ndarray, scale: int) -> Iterator[Face]:
    probabilities = 1 / (1 + np.exp(_RARITY - cells[0].clip(-20)))
    for row, column in np.argwhere(probabilities > _POSSIBLE):
        centre = CELL_PX * (cells[1:3, row, column] + (column, row))
        half = USUAL_PX / 2 * np.exp(cells[3:, row, column])
        edges = scale * np.concatenate([centre - half, centre + half])
        yield Face(Rect(*edges.round().astype(int).tolist()), float(probabilities[row, column]))


def _distinct(candidates: list[Face]) -> list[Face]:
    faces: list[Face] = []
    for face in sorted(candidates, key=lambda face: -face.probability):
        if all(face.box.within(box).area < _SAME * min(face.box.area, box.area) for box, _ in faces):
            faces.append(face)
    return faces

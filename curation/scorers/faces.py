"""Number and size of the faces in the first, middle and last frame, by YuNet (Wu et al. 2023)."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import KEY_FRAMES, ClipInput, Context
from curation.weights.packaged import WeightsUnavailable

SURE_FACE = 0.75
_MIN_SIDE_PX = 32
_LONG_SIDE_PX = 512  # it finds faces of about 10 to 300 px


class Faces(BuiltIn):
    stage = "images"
    frames = KEY_FRAMES
    columns = (
        Column(
            "faces",
            "per_frame",
            "count",
            "number of faces",
            role="faces",
            words=Words("faces", "too few faces", "too many faces"),
        ),
        Column(
            "face_area",
            "per_frame",
            "fraction of the frame",
            "area of the largest face's box",
            role="faces",
            words=Words("face size", "face too small", "face too large"),
        ),
    )

    def setup(self, context: Context) -> None:
        self._model = context.models["faces"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, list[float]]:
        found = [self._model.detect(frame)[0] for frame in clip.frames]
        areas = [(boxes[:, 2:] - boxes[:, :2]).prod(axis=1) for boxes in found]
        return {"faces": [len(each) for each in areas], "face_area": [each.max(initial=0) for each in areas]}


class YuNet:
    """OpenCV's face detector, on the CPU."""

    def __init__(
        self, *, weights: Sequence[Path], name: str = "yunet", device: str = "cpu", threshold: float = SURE_FACE
    ) -> None:
        import cv2

        self.name = name
        (path,) = weights
        level = cv2.utils.logging.setLogLevel(cv2.utils.logging.LOG_LEVEL_ERROR)  # OpenCV 5 warns of its own default
        try:
            self._detector = cv2.FaceDetectorYN.create(str(path), "", (32, 32), threshold)
        except cv2.error as error:
            raise WeightsUnavailable(f"{path} is not YuNet's ONNX file") from error
        finally:
            cv2.utils.logging.setLogLevel(level)

    def detect(self, frame: NDArray[np.uint8]) -> tuple[NDArray[np.float64], NDArray[np.float32]]:
        """(N, 4) left, top, right and bottom of the faces in an RGB frame, as fractions of it; and (N,) confidences."""
        import cv2

        if min(frame.shape[:2]) < _MIN_SIDE_PX:
            raise CannotScore("too_small", f"the face detector needs {_MIN_SIDE_PX} px a side")
        scale = min(1, _LONG_SIDE_PX / max(frame.shape))
        size = [max(_MIN_SIDE_PX, round(side * scale)) for side in frame.shape[1::-1]]
        image = cv2.cvtColor(cv2.resize(frame, size, interpolation=cv2.INTER_AREA), cv2.COLOR_RGB2BGR)
        self._detector.setInputSize(size)
        found = self._detector.detect(image)[1]
        rows = np.zeros((0, 15), np.float32) if found is None else found
        corners = np.hstack([rows[:, :2], rows[:, :2] + rows[:, 2:4]])
        return (corners / np.tile(size, 2)).clip(0, 1), rows[:, -1]

"""The scores `faces` and `face_area`."""

from pathlib import Path

import cv2
import numpy as np
import pytest

from curation.scorers.faces import Faces, YuNet
from curation.scoring.scorer import ClipInput, Context
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import check, choose, load
from tests.media.packaged import rgb

pytestmark = pytest.mark.quick


class TwoFaces:
    """In place of OpenCV's detector: one of a quarter of the image's sides, and a larger one half outside it."""

    def setInputSize(self, size: list[int]) -> None:  # noqa: N802
        self._size = size

    def detect(self, image: np.ndarray) -> tuple[int, np.ndarray | None]:
        assert list(image.shape[1::-1]) == self._size
        rows = np.ones((2, 15), np.float32)
        rows[:, :4] = np.array([(0.1, 0.1, 0.25, 0.25), (0.75, 0.5, 0.5, 0.5)]) * np.tile(self._size, 2)
        return 1, rows if image.any() else None


def with_two_faces() -> YuNet:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cv2, "FaceDetectorYN", type("Factory", (), {"create": lambda *_: TwoFaces()}))
        return YuNet(weights=[Path("unused")])


def scored(model: YuNet, *frames: np.ndarray) -> dict[str, list[float]]:
    scorer = Faces()
    scorer.setup(Context(models={"faces": model}))
    return scorer.score([ClipInput(np.stack(frames), np.zeros(len(frames)), b"", {})])[0]


def test_faces_are_counted_in_each_frame_and_the_largest_is_measured_inside_it() -> None:
    frame = rgb("bikes.mp4", 40)
    assert scored(with_two_faces(), frame, 0 * frame) == {"faces": [2, 0], "face_area": [pytest.approx(0.125), 0]}


def test_a_wrong_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "other.onnx").write_text("no model")
    with pytest.raises(WeightsUnavailable, match=r"other\.onnx is not YuNet"):
        YuNet(weights=[tmp_path / "other.onnx"])


@pytest.mark.long
def test_yunet_finds_the_man_in_the_car_and_nobody_in_the_meadow() -> None:
    choices = choose("off", {"faces": {"implementation": "yunet"}})
    if problem := check(choices)[0].problem:
        pytest.skip(problem)
    model = load(choices["faces"])
    assert scored(model, rgb("carphone_pristine.mp4", 5)) == {
        "faces": [1],
        "face_area": [pytest.approx(0.11, abs=0.05)],
    }
    assert scored(model, rgb("bigbuckbunny.mp4", 0)) == {"faces": [0], "face_area": [0]}

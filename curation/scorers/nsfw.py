"""Probability that a frame is not safe for work: Yahoo's Open-NSFW (2016) as an ONNX file that comes with a package.
Without that package, profiles take an image classifier from the hub.

Yahoo calls scores below 0.2 safe and above 0.8 unsafe. The network was trained on JPEG files, so its
preprocessing goes through JPEG; left out, scores move by a few hundredths. Stage contract:

    name, frame_short_side_px
    score(frames) -> (N,) float32 in [0, 1]; raises CannotScore
"""

import io
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from curation.errors import CannotScore
from curation.scorers.base import FrameModel
from curation.scoring.batching import Batches
from curation.scoring.column import Column, Words
from curation.scoring.openvino_cpu import compiled
from curation.weights.packaged import OPEN_NSFW, WeightsUnavailable

_RESIZE_PX, _CROP_PX = 256, 224
_MEAN_BGR = np.array([104.0, 117.0, 123.0], np.float32)
_MIN_SIDE_PX = 32


class Nsfw(FrameModel):
    gpu_memory_gb = 0.5
    columns = (
        Column(
            "nsfw",
            "per_frame",
            "probability",
            "the frame is not safe for work",
            "low",
            "any",
            role="nsfw",
            words=Words("NSFW", high="not safe for work"),
        ),
    )


class OpenNsfw:
    """Open-NSFW through OpenVINO.

    Args:
        weights: the package's file; looked for if left out.
        device: ignored, this runs on the CPU.
        threads: threads of this model; 1 by default, because workers are processes.
        batch: frames per call.
    """

    name = "open_nsfw"
    frame_short_side_px = _RESIZE_PX

    def __init__(
        self, *, weights: Sequence[Path] | None = None, device: str = "cpu", threads: int = 1, batch: int = 8
    ) -> None:
        path = weights[0] if weights else OPEN_NSFW.path()
        self._network = compiled(str(path), threads)
        self._batch = batch

    def score(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float32]:
        """(N,) probabilities for N RGB frames. Raises CannotScore: `too_small`."""
        pictures = [_picture(frame) for frame in frames]
        scores = np.zeros(len(pictures), np.float32)
        for at in range(0, len(pictures), self._batch):
            batch = np.stack(pictures[at : at + self._batch])
            scores[at : at + len(batch)] = self._network([batch])[0][:, 1]
        return scores


class _Classifier:
    """An image classifier of transformers that has the label `nsfw`."""

    frame_short_side_px = _RESIZE_PX

    def __init__(self, *, weights: Sequence[Path], name: str, device: str = "cpu", batch: int = 16) -> None:
        from transformers import AutoImageProcessor, AutoModelForImageClassification

        self.name, self._batches = name, Batches(batch, name)
        local = {"local_files_only": True, "trust_remote_code": False}
        self._processor = AutoImageProcessor.from_pretrained(weights[0], **local)
        model, report = AutoModelForImageClassification.from_pretrained(weights[0], output_loading_info=True, **local)
        labels = {label.lower(): index for index, label in model.config.id2label.items()}
        if "nsfw" not in labels or report["missing_keys"]:
            raise WeightsUnavailable(f"{weights[0]} is not a trained classifier with the label nsfw")
        self._model, self._label = model.float().eval().requires_grad_(False).to(device), labels["nsfw"]

    def score(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float32]:
        """As `OpenNsfw.score`."""
        return np.array(self._batches.map(self._probabilities, [_image(frame) for frame in frames]), np.float32)

    def _probabilities(self, images: Sequence[Image.Image]) -> list[float]:
        device = self._model.device  # the processor moves the bytes there, and then resizes
        inputs = self._processor(images=list(images), return_tensors="pt", device=device).to(device)
        return list(self._model(**inputs).logits.softmax(-1)[:, self._label].tolist())


def _image(frame: NDArray[np.uint8]) -> Image.Image:
    if min(frame.shape[:2]) < _MIN_SIDE_PX:
        raise CannotScore(
            "too_small", f"{frame.shape[1]}x{frame.shape[0]} px: the model needs {_MIN_SIDE_PX} px a side"
        )
    return Image.fromarray(frame)


def _picture(frame: NDArray[np.uint8]) -> NDArray[np.float32]:
    """(224, 224, 3) BGR minus the training set's mean."""
    resized = _image(frame).resize((_RESIZE_PX, _RESIZE_PX), Image.Resampling.BILINEAR)
    buffer = io.BytesIO()
    resized.save(buffer, format="JPEG")
    decoded = np.asarray(Image.open(buffer).convert("RGB"), np.float32)
    margin = (_RESIZE_PX - _CROP_PX) // 2
    return decoded[margin : margin + _CROP_PX, margin : margin + _CROP_PX, ::-1] - _MEAN_BGR

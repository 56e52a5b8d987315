"""Text area of a clip: the share of the frame under the union of detected text boxes.

Stable Video Diffusion (App. C) runs CRAFT on the first, middle and last frame and drops clips whose boxes cover more
than 7 % of the frame. Here the area is that of the *union*: boxes that overlap are not counted twice, and none of
three frames is added to another.

Two detectors with one interface. `CraftTextArea` is the paper's CRAFT with EasyOCR's published weights (1.4 processor
seconds a frame on a Xeon of 2 GHz); `PPOCRTextArea` is the light one (PP-OCRv6, 0.11 seconds), which also reads Chinese
better. Both take their weights from installed packages, nothing is downloaded.

Frames are reduced to a fixed number of pixels before detection, which bounds the cost for any film. From 360p to 1080p,
drawn text of 3 % of the frame's height and more is found, and the area that CRAFT gives is within a quarter of the true
one; PP-OCR's is within a third from 5 % of the height (tests/curation/scorers/test_text_area.py).
"""

import functools
import math
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.precision import fast_autocast
from curation.scorers.text.craft_network import craft_on_cpu
from curation.scoring.openvino_cpu import compiled_file
from curation.weights.compat import module_alone
from curation.weights.packaged import PP_OCR_DETECTOR, read_state
from curation.weights.published import CRAFT
from curation.weights.torch_file import read_arrays

Polygon = NDArray[np.float32]
"""(K, 2) corners x, y in pixels of the frame."""

MIN_SIDE_PX = 32
_MAYBE = 0.3  # probability above which PP-OCR's detector says that a pixel belongs to text
_BLANK_RANGE = 8  # a frame whose brightest and darkest value differ by less than this holds nothing to read

# 512x288 and what has the same number of pixels. Drawn text of 3 % of the height is found at 512 px a row and missed at
# 384; 640 px cost 1.8 times as much and gain only text of 2 % of the height.
_CRAFT_MEAN = np.array([0.485, 0.456, 0.406], np.float32) * 255
_CRAFT_STD = np.array([0.229, 0.224, 0.225], np.float32) * 255
CANVAS_PX = 512 * 288


def union_mask(polygons: Sequence[Polygon], height: int, width: int) -> NDArray[np.uint8]:
    """(H, W), 1 where a frame lies under at least one polygon."""
    mask = np.zeros((height, width), np.uint8)
    for polygon in polygons:
        # One polygon a call: a single call with several would take overlaps out again (even-odd rule).
        cv2.fillPoly(mask, [np.round(polygon).astype(np.int32).reshape(-1, 1, 2)], 1)
    return mask


def union_ratio(polygons: Sequence[Polygon], height: int, width: int) -> float:
    """Share of a frame that lies under at least one polygon, in [0, 1]."""
    mask = union_mask(polygons, height, width)
    return float(np.count_nonzero(mask)) / mask.size


def _check(frame: NDArray[np.uint8]) -> None:
    if frame.dtype != np.uint8 or frame.ndim != 3 or frame.shape[2] != 3:
        raise ValueError(f"a frame must be uint8 RGB of shape (H, W, 3), got {frame.dtype} {frame.shape}")
    if min(frame.shape[:2]) < MIN_SIDE_PX:
        raise CannotScore(
            "too_small", f"{frame.shape[1]}x{frame.shape[0]} px: text detection needs {MIN_SIDE_PX} px a side"
        )


def _is_blank(frame: NDArray[np.uint8]) -> bool:
    return int(frame.max()) - int(frame.min()) < _BLANK_RANGE


def reduced_to(frame: NDArray[np.uint8], pixels: int) -> NDArray[np.uint8]:
    """The frame at no more than about so many pixels."""
    height, width = frame.shape[:2]
    scale = min(1.0, math.sqrt(pixels / (height * width)))
    if scale == 1.0:
        return frame
    size = max(MIN_SIDE_PX, round(width * scale)), max(MIN_SIDE_PX, round(height * scale))
    return cv2.resize(frame, size, interpolation=cv2.INTER_AREA)


@functools.cache
def _easyocr_boxes() -> Any:
    return module_alone("easyocr.craft_utils").getDetBoxes


class CraftTextArea:
    """CRAFT (Baek et al. 2019) with EasyOCR's weights and box post-processing.

    Args:
        weights: the package's file; looked for if left out.
        device: `cpu`, where OpenVINO runs the network, or a torch device, where torch does, in bf16.
        threads: of the network on the CPU; as many as there are cores if None.
        canvas_px: number of pixels that a frame is reduced to.
    """

    name = "craft_mlt_25k"
    # EasyOCR's defaults for get_textbox.
    text_threshold, link_threshold, low_text = 0.7, 0.4, 0.4

    def __init__(
        self,
        *,
        weights: Sequence[Path] | None = None,
        device: str = "cpu",
        threads: int | None = None,
        canvas_px: int = CANVAS_PX,
    ) -> None:
        self._path = weights[0] if weights else CRAFT.path()
        self._threads = threads
        self._device = device
        self._canvas_px = canvas_px
        if device != "cpu":  # before several threads call it: importing a module alone is not thread-safe
            _ = self._network, _easyocr_boxes()

    @functools.cached_property
    def _network(self) -> Callable[[NDArray[np.uint8]], NDArray[np.float32]]:
        """Pictures (N, H, W, 3) to maps (N, H/2, W/2, 2). Loaded when there is a frame to see: many films have none."""
        arrays = read_arrays(self._path) if self._device == "cpu" else None
        state = {key.removeprefix("module."): value for key, value in (arrays or read_state(self._path)).items()}
        if self._device != "cpu":
            return _craft_by_torch(state, self._device)
        network = craft_on_cpu(state, self._threads)
        return lambda images: network(((images - _CRAFT_MEAN) / _CRAFT_STD).transpose(0, 3, 1, 2))

    def boxes(self, frame: NDArray[np.uint8]) -> list[Polygon]:
        """Text boxes of one RGB frame, as corners in its pixels.

        Raises:
            CannotScore: `too_small`.
        """
        return self.detect([frame])[0]

    def ratio(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float64]:
        """(N,) text area of N RGB frames, in [0, 1]; frames of one size share one forward pass.

        Raises:
            CannotScore: `too_small`.
        """
        found = self.detect(frames)
        return np.array([union_ratio(b, *f.shape[:2]) for b, f in zip(found, frames, strict=True)], np.float64)

    def detect(self, frames: Sequence[NDArray[np.uint8]]) -> list[list[Polygon]]:
        """Text boxes of each of N RGB frames. Raises CannotScore: `too_small`."""
        for frame in frames:
            _check(frame)
        found: list[list[Polygon]] = [[] for _ in frames]
        by_size: dict[tuple[int, ...], list[int]] = {}
        for index, frame in enumerate(frames):
            if not _is_blank(frame):
                by_size.setdefault(frame.shape, []).append(index)
        if not by_size:
            return found
        for (height, width, _), indices in by_size.items():
            reduced = [reduced_to(frames[i], self._canvas_px) for i in indices]
            used_h, used_w = reduced[0].shape[:2]
            # The network halves its input five times. The margin is black before normalisation, as EasyOCR makes it.
            canvas = np.zeros((len(indices), -(-used_h // 32) * 32, -(-used_w // 32) * 32, 3), np.uint8)
            for row, image in enumerate(reduced):
                canvas[row, :used_h, :used_w] = image
            maps = self._network(canvas)
            # Heat maps are half the canvas, hence the factor 2 back to the frame.
            back = np.array([2 * width / used_w, 2 * height / used_h], np.float32)
            for index, heat in zip(indices, maps, strict=True):
                boxes, _, _ = _easyocr_boxes()(
                    heat[..., 0], heat[..., 1], self.text_threshold, self.link_threshold, self.low_text, False
                )
                found[index] = [np.asarray(box, np.float32) * back for box in boxes]
        return found


def _craft_by_torch(state: Mapping[str, Any], device: str) -> Callable[[NDArray[np.uint8]], NDArray[np.float32]]:
    import torch
    from easyocr import craft

    from curation.weights.unfilled import Unfilled

    with Unfilled():
        network = craft.CRAFT(pretrained=False)
    network.load_state_dict(state)
    network.eval().to(device, memory_format=torch.channels_last)

    mean, std = (torch.from_numpy(each).to(device) for each in (_CRAFT_MEAN, _CRAFT_STD))
    # Several threads feed the device, whose memory holds one batch. The network stays on one that lasts, because torch
    # keeps cuDNN's plans for each thread, and does not free them when the thread ends.
    device_thread = ThreadPoolExecutor(1, "craft")

    def maps(images: NDArray[np.uint8]) -> NDArray[np.float32]:
        with torch.inference_mode(), fast_autocast(device):
            there = ((torch.from_numpy(images).to(device) - mean) / std).permute(0, 3, 1, 2)  # channels last in memory
            found: NDArray[np.float32] = network(there)[0].float().cpu().numpy()
        return found

    return lambda images: device_thread.submit(maps, images).result()


class PPOCRTextArea:
    """PP-OCRv6 small text detector (differentiable binarization) through OpenVINO.

    Args:
        weights: the package's file; looked for if left out.
        device: ignored, this one runs on the CPU.
        threads: of this detector; 1 by default, because workers are processes.
        canvas_px: number of pixels that a frame is reduced to.
        surely: mean probability of text in a box, below which it is none.
    """

    name = "pp_ocr_v6_det_small"
    _exact = True  # see `compiled`

    def __init__(
        self,
        *,
        weights: Sequence[Path] | None = None,
        device: str = "cpu",
        threads: int = 1,
        canvas_px: int = CANVAS_PX,
        surely: float = 0.7,
    ) -> None:
        path = weights[0] if weights else PP_OCR_DETECTOR.path()
        # A third of onnxruntime's processor time, for the same boxes.
        self._network = compiled_file(str(path), threads, exact=self._exact)
        # On real film, boxes below 0.7 were wheels and branches, up to 47 % of a frame. Drawn text stays above 0.8.
        self._surely = surely
        self._canvas_px = canvas_px

    def boxes(self, frame: NDArray[np.uint8]) -> list[Polygon]:
        """Text boxes of one RGB frame, as corners in its pixels.

        Raises:
            CannotScore: `too_small`.
        """
        probability = self._map(frame)
        back = np.divide(frame.shape[1::-1], probability.shape[::-1], dtype=np.float32)
        return [box * back for box in _boxes_on_map(probability, self._surely)]

    def suspects(self, frame: NDArray[np.uint8]) -> bool:
        """Whether anything in an RGB frame may be text. Raises CannotScore: `too_small`."""
        return bool((self._map(frame) > _MAYBE).any())

    def _map(self, frame: NDArray[np.uint8]) -> NDArray[np.float32]:
        """(H, W) probability of text, at the size at which the network sees the frame."""
        _check(frame)
        if _is_blank(frame):
            return np.zeros((MIN_SIDE_PX, MIN_SIDE_PX), np.float32)
        reduced = reduced_to(frame, self._canvas_px)
        height, width = reduced.shape[:2]
        size = max(32, round(width / 32) * 32), max(32, round(height / 32) * 32)
        image = cv2.resize(reduced, size, interpolation=cv2.INTER_LINEAR)[..., ::-1]  # trained on BGR
        batch = ((image.astype(np.float32) / 255 - 0.5) / 0.5).transpose(2, 0, 1)[None]
        probability: NDArray[np.float32] = self._network([np.ascontiguousarray(batch)])[0][0, 0]
        return probability

    def ratio(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float64]:
        """(N,) text area of N RGB frames, in [0, 1].

        Raises:
            CannotScore: `too_small`.
        """
        found = self.detect(frames)
        return np.array([union_ratio(b, *f.shape[:2]) for b, f in zip(found, frames, strict=True)], np.float64)

    def detect(self, frames: Sequence[NDArray[np.uint8]]) -> list[list[Polygon]]:
        """Text boxes of each of N RGB frames. Raises CannotScore: `too_small`."""
        return [self.boxes(frame) for frame in frames]


def _boxes_on_map(probability: NDArray[np.float32], surely: float) -> list[Polygon]:
    """Boxes of the text in a map of differentiable binarization (Liao et al. 2020), which shows text shrunk.

    They grow by their area over their outline. rapidocr's grow 1.6 times as much, to leave a recogniser its margin, and
    cover 1.3 to 1.7 times the area of the text; these 1.0 to 1.3 times, on drawn text of 5 to 20 % of the height.
    """
    found: list[Polygon] = []
    outlines, _ = cv2.findContours((probability > _MAYBE).astype(np.uint8), cv2.RETR_LIST, cv2.CHAIN_APPROX_SIMPLE)
    for outline in outlines:
        centre, (width, height), angle = cv2.minAreaRect(outline)
        if min(width, height) < 3:
            continue
        core = cv2.boxPoints((centre, (width, height), angle)).astype(np.int32)
        inside = cv2.fillPoly(np.zeros(probability.shape, np.uint8), [core], 1)
        if cv2.mean(probability, inside)[0] >= surely:
            more = width * height / (width + height)
            found.append(cv2.boxPoints((centre, (width + more, height + more), angle)))
    return found

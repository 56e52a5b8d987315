"""Contact sheets of the clean benchmark. They show frames of the source videos, and no score."""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import av
import cv2
import numpy as np

from tests.benchmarks.clean_clips.clean_labels import Delivered

Titled = tuple[str, Delivered]

_LARGE, _SMALL = (480, 360), (240, 180)  # width and height of a cell
_MOMENTS = 6
_BESIDE_ENDS = (1, 2, 4, 8, 12, -13, -9, -5, -3, -2)  # numbers of frames
_STRIP_PX = 120
_CLIPS_PER_SHEET = 4
_TITLE_PX = 20
_GRAY, _WHITE, _GREEN = 70, (255, 255, 255), (0, 255, 0)


def write_sheets(clips: Mapping[str, Sequence[Titled]], folder: Path) -> None:
    """Writes PNG files with a row for each of these clips, which are listed by the paths of their videos.

    A row has the clip's very first frame, four more, its rectangle in the source, a slice through time, and its very
    last frame. Below are the frames that follow the first and lead to the last, since a transition shows as a change.
    """
    folder.mkdir(exist_ok=True)
    for old in folder.glob("*.png"):
        old.unlink()
    rows = (row for path, some in clips.items() if some for row in _rows(path, some))
    for number in itertools.count():
        if not (sheet := list(itertools.islice(rows, _CLIPS_PER_SHEET))):
            return
        cv2.imwrite(str(folder / f"{number:03d}.png"), np.vstack(sheet))


def _rows(path: str, clips: Sequence[Titled]) -> Iterator[np.ndarray]:
    frames = _frames(path, [clip for _, clip in clips])
    for title, clip in clips:
        whole = [image for time_s, image in frames if _is_in(time_s, clip)] or [np.zeros((16, 16, 3), np.uint8)]
        left, top, right, bottom = np.rint(np.multiply(clip.box, whole[0].shape[1::-1] * 2) / 100).astype(int).tolist()
        shown = [image[top:bottom, left:right] for image in whole]
        first, *between, last = (shown[k] for k in np.linspace(0, len(shown) - 1, _MOMENTS).round().astype(int))
        source = cv2.rectangle(whole[len(whole) // 2].copy(), (left, top), (right - 1, bottom - 1), _GREEN, 2)
        in_time = cv2.resize(np.stack([image[:, image.shape[1] // 2] for image in shown], axis=1), _SMALL)
        upper = np.hstack([_cell(image, _SMALL) for image in (*between[:2], source)])
        lower = np.hstack([_cell(image, _SMALL) for image in (*between[2:], in_time)])
        row = np.hstack([_cell(first, _LARGE), np.vstack([upper, lower]), _cell(last, _LARGE)])
        beside = (shown[np.clip(k, -len(shown), len(shown) - 1)] for k in _BESIDE_ENDS)
        strip = np.hstack([_cell(image, (row.shape[1] // len(_BESIDE_ENDS), _STRIP_PX)) for image in beside])
        row = cv2.copyMakeBorder(np.vstack([row, strip]), _TITLE_PX, 0, 0, 0, cv2.BORDER_CONSTANT)
        yield cv2.putText(row, title, (2, _TITLE_PX - 5), cv2.FONT_HERSHEY_SIMPLEX, 0.55, _WHITE)


def _frames(path: str, clips: Sequence[Delivered]) -> list[tuple[float, np.ndarray]]:
    """The upright frames that these clips show, each with its time from the first frame of the video."""
    times, images, until_s = [], {}, max(clip.end_s for clip in clips)
    with av.open(path) as container:
        stream = container.streams.best("video")
        for number, frame in enumerate(container.decode(stream)):
            times.append(frame.time)
            time_s = frame.time - times[0]
            if time_s > until_s + 1:
                break
            if any(clip.start_s - 1 < time_s < clip.end_s + 1 for clip in clips):
                size = np.array([frame.width * float(stream.sample_aspect_ratio or 1), frame.height])
                width, height = (size * min(1, 640 / size.max())).astype(int).tolist()
                image = frame.to_ndarray(format="bgr24", width=width, height=height)
                images[number] = np.ascontiguousarray(np.rot90(image, round(frame.rotation / 90)))
    times.sort()  # AVI stores them in decoding order
    return [(times[number] - times[0], image) for number, image in images.items()]


def _is_in(time_s: float, clip: Delivered) -> bool:
    return clip.start_s - 0.002 <= time_s < clip.end_s - 0.002


def _cell(image: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    scale = min((size[0] - 4) / image.shape[1], (size[1] - 4) / image.shape[0])
    image = cv2.resize(image, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
    cell = np.full((size[1], size[0], 3), _GRAY, np.uint8)
    cell[2 : 2 + image.shape[0], 2 : 2 + image.shape[1]] = image
    return cell

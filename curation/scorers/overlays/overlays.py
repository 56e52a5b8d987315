"""What was laid over a clip's scene, the rectangle and the frames to keep, and what is left in them.

Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were chosen on the tuning
part of tests/benchmarks/clean_clips/clean.py.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from curation.scorers.flaws.ranges import Flaw
from curation.scorers.overlays._face_network import Face, FaceNetwork
from curation.scorers.overlays._finders import SUSPECTED_INSET, View, find_overlays, with_flawed_frames
from curation.scorers.overlays._insets import has_straight_outline
from curation.scorers.overlays._network import KINDS, Network, Prediction
from curation.scorers.overlays._planes import Edges, Planes, size_for
from curation.scorers.overlays._regions import FindText, Region, find_regions, patches
from curation.scorers.overlays._repair import CERTAIN, LIKELY, Overlay, Repair, Timeline, best_repair
from curation.scorers.overlays._searched import AllFrames, searched_frames
from curation.scorers.overlays._subject import framing_weights, subject_weights
from curation.scorers.overlays.bars import Luma, Rect, evenly
from curation.scorers.overlays.crop import Cropper, main_faces
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import PPOCRTextArea

_MARKED_INSET = 0.35  # the mean of the network's masks
_CHECKED_FRAMES, FACE_FRAMES = 3, 4
_SURE_TEXT = 0.6
_SMALLEST_CHECKED = 0.25  # of the image; `crop: auto` accepts no smaller crop


@dataclass(frozen=True)
class Findings:
    """Of one clip.

    Attributes:
        overlays: the certain ones.
        rectangle: the one to keep; empty if there is none.
        left: the probability of the likeliest overlay inside the rectangle.
        kinds: the probability of each of the network's `KINDS`.
        faces: the box around the main faces; None without any.
        frames: the ones to keep.
        possible: all overlays, also the uncertain ones.
        flawed: the timeline's flaws, and the title cards.
        subject: the fraction of the subject that lies in the rectangle.
    """

    overlays: list[Rect]
    rectangle: Rect
    left: float
    kinds: dict[str, float]
    faces: Rect | None = None
    frames: range = range(0)
    possible: Sequence[Overlay] = ()
    flawed: Sequence[Flaw] = ()
    subject: float = 1.0


class OverlaySearch:
    """Looks at clips of two frames or more. Without `ocr`, it misses text that the network is unsure of."""

    def __init__(self, device: str = "cpu", *, ocr: bool = True) -> None:
        """`device`: of the overlay and face networks. OCR runs on the CPU."""
        self._network = Network(device=device)
        self._find_text: FindText = PPOCRTextArea(surely=_SURE_TEXT).boxes if ocr else _no_text
        self._read_text: FindText = FastTextArea(large=0, small_print=False).boxes if ocr else _no_text
        self._face_network = FaceNetwork(device=device)

    def search(
        self,
        frames: Luma,
        picture: Rect,
        shared: Edges | None,
        timeline: Timeline | None = None,
        clip: AllFrames | None = None,
        known: Sequence[Overlay] = (),
        size_px: Sequence[float] = (0, 0),
        button: Rect | None = None,
    ) -> Findings:
        """Find a clip's overlays and flawed frames, and choose the rectangle and the frames to keep.

        Args:
            picture: the image inside the bars.
            shared, button: of the whole video; see `Evidence`.
            timeline: without one, nothing is trimmed.
            clip: gives more frames.
            known: overlays that count as found.
            size_px: the width and height of `picture` in the video. A large one may lose more to a crop.
        """
        timeline = timeline or Timeline(np.arange(len(frames)), np.arange(len(frames) + 1.0))
        frames, timeline = searched_frames(frames, timeline, clip)
        prediction, regions = self.look(frames, shared, picture, range(len(frames)))
        run = clip.run if clip else None
        view = View(frames, picture, timeline, run, prediction, regions, known, self._read_text, button)
        return self._repair(view, find_overlays(view), with_flawed_frames(view), shared, size_px)

    def _repair(
        self, view: View, found: list[Overlay], timeline: Timeline, shared: Edges | None, size_px: Sequence[float]
    ) -> Findings:
        """Choose the rectangle and the frames to keep."""
        frames, picture = view.frames, view.picture
        may_crop = any(each.probability >= LIKELY for each in found)
        faces = self._faces(view, found, may_crop)
        subject = np.ones((picture.height, picture.width), np.float32)
        framing = None
        if may_crop:
            subject = subject_weights(frames, picture, _certain(found))
            framing = framing_weights(picture, main_faces(faces))
        cropper = Cropper(picture, faces, subject, size_px, framing)
        repair = best_repair(picture, found, timeline, cropper)
        return Findings(
            overlays=_certain(found),
            rectangle=repair.rectangle,
            left=repair.left_of(found),
            kinds=self._kinds_of_kept(view, repair, shared),
            faces=_around_main(faces),
            frames=repair.frames,
            possible=found,
            flawed=timeline.flawed,
            subject=cropper.subject_in(repair.rectangle),
        )

    def _kinds_of_kept(self, view: View, repair: Repair, shared: Edges | None) -> dict[str, float]:
        """Return what kind of clip a repair leaves."""
        numbers = view.timeline.numbers
        kept = np.flatnonzero((numbers >= repair.frames.start) & (numbers < repair.frames.stop))
        if not len(kept):
            kept = np.arange(len(numbers))
        prediction, part = view.prediction, view.picture
        kinds, shown = _kinds(prediction.kinds[kept]), part.of(view.frames[kept])
        is_cropped = _SMALLEST_CHECKED * part.area <= repair.rectangle.area < part.area
        if kinds["inset"] > SUSPECTED_INSET and is_cropped and len(kept) > 1:  # the crop may have removed it
            part, some = repair.rectangle, evenly(np.arange(len(kept)), _CHECKED_FRAMES).tolist()
            prediction = self._predict(view.frames[kept], shared, part, some)
            kinds["inset"] = _kinds(prediction.kinds)["inset"]
        if kinds["inset"] > SUSPECTED_INSET and not view.corner_inset:
            marked = patches(prediction.overlay, prediction.overlay.mean(axis=0) / _MARKED_INSET, part)
            if not has_straight_outline(shown, [box.moved(-view.picture.left, -view.picture.top) for box, _ in marked]):
                kinds["inset"] = SUSPECTED_INSET
        return kinds

    def look(
        self, frames: Luma, shared: Edges | None, box: Rect, numbers: Sequence[int]
    ) -> tuple[Prediction, list[Region]]:
        """Return what the network sees in this part of the frames with these numbers, and its regions."""
        seen = self._predict(frames, shared, box, numbers)
        return seen, find_regions(seen.overlay, frames[list(numbers)], shared, box, self._find_text)

    def _predict(self, frames: Luma, shared: Edges | None, box: Rect, numbers: Sequence[int]) -> Prediction:
        size = size_for(box.width, box.height)
        resized = np.stack([cv2.resize(frame, size) for frame in box.of(frames)])
        planes = Planes(resized, None if shared is None else cv2.resize(box.of(shared), size))
        return self._network.predict([planes.of_frame(number) for number in numbers])

    def _faces(self, view: View, found: Sequence[Overlay], may_crop: bool) -> list[Face]:
        """Return the faces of the scene: in several frames if a crop must spare them, and else in the middle one."""
        count, faces = len(view.frames), []
        places = evenly(np.arange(count), FACE_FRAMES).tolist() if may_crop else [count // 2]
        for at, in_frame in zip(places, self._face_network.find(view.frames[places]), strict=True):
            seen = [Face(box.within(view.picture), p) for box, p in in_frame]
            faces += faces_of_scene(seen, _certain(found, int(view.timeline.numbers[at])))
        return faces


def faces_of_scene(faces: Sequence[Face], overlays: Sequence[Rect]) -> list[Face]:
    """Leave out the faces that are part of a logo or a sticker."""
    return [Face(box, p) for box, p in faces if all(box.within(each).area < 0.8 * box.area for each in overlays)]


def _no_text(image: np.ndarray) -> list[np.ndarray]:
    return []


def _certain(overlays: Sequence[Overlay], frame: int | None = None) -> list[Rect]:
    """The boxes of the certain ones, in one frame of the clip or in any."""
    shown = overlays if frame is None else [each for each in overlays if each.shows_in(range(frame, frame + 1))]
    return [each.box for each in shown if each.probability >= CERTAIN]


def _kinds(of_frames: np.ndarray) -> dict[str, float]:
    return dict(zip(KINDS, of_frames.mean(axis=0).tolist(), strict=True))


def _around_main(faces: Sequence[Face]) -> Rect | None:
    if not (boxes := main_faces(faces)):
        return None
    lefts, tops, rights, bottoms = zip(*boxes, strict=True)
    return Rect(min(lefts), min(tops), max(rights), max(bottoms))

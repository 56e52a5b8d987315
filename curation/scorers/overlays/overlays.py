"""What was laid over a clip's scene, the rectangle and the frames to keep, and what is left in them.

Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were chosen on the tuning
part of tests/benchmarks/clean_clips/clean.py.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

import cv2
import numpy as np

from curation.scorers.flaws.ranges import Flaw
from curation.scorers.overlays._changing_text import ChangingText
from curation.scorers.overlays._crop import best_rectangle, main_faces
from curation.scorers.overlays._face_network import Face, FaceNetwork
from curation.scorers.overlays._insets import corner_inset, has_straight_outline
from curation.scorers.overlays._network import KINDS, Network, Prediction
from curation.scorers.overlays._phone import CONTROLS, floating_button, home_bar
from curation.scorers.overlays._planes import Edges, Planes, most_different, shared_edges, size_for
from curation.scorers.overlays._regions import Region, find_regions, patches
from curation.scorers.overlays._repair import CERTAIN, LIKELY, POSSIBLE, Overlay, Timeline, best_repair
from curation.scorers.overlays._scene_motion import SceneMotion
from curation.scorers.overlays._searched import AllFrames, searched_frames
from curation.scorers.overlays._subject import subject_weights
from curation.scorers.overlays.agencies import agency_mark
from curation.scorers.overlays.bars import Box, Luma, evenly, inside_bars
from curation.scorers.text.fast_text import FastTextArea
from curation.scorers.text.text_area import PPOCRTextArea

_TITLE_CARD = 0.95  # the probability from which a single frame is one; that of plain scenes wavers below it
_MATCHED = 0.99  # the probability of what its own test has found, such as an agency's mark or a logo on black
_SUSPECTED_INSET = 0.5
_MARKED_INSET = 0.35  # the mean of the network's masks
_STOPPING_S = 2.0  # in which a person opens the menus that stop a screen recording
_CHECKED_FRAMES, FACE_FRAMES = 3, 4
_MARGIN_PX = 3
_CROPS = 2  # a crop that still shows a likely overlay is made once more
_SURE_TEXT = 0.6
_LARGEST_AGAIN = 0.8  # of the crop; a larger region in it is the scene, taken for an inset
_LARGEST_FIXED = 0.15  # of the image; a larger region has joined the titles of several shots
_PURE_BLACK = 20  # gray levels; twice-converted black is 16
_LARGEST_LOGO, _OFF_CENTRE = 0.5, 0.05  # of the image, and of its width
_SMALLEST_CHECKED = 0.3  # of the image; nobody wants a smaller crop


@dataclass(frozen=True, eq=False)
class SourceLayout:
    """What a whole source shows: the image inside its bars, the detail that its shots share, and frames of them."""

    picture: Box
    shared: Edges | None
    frames: Luma | None = None
    has_cuts: bool = False


def source_layout(frames: Luma, has_cuts: bool = False) -> SourceLayout | None:
    """From frames spread over the source; None without any."""
    if not len(frames):
        return None
    different = most_different(frames)
    return SourceLayout(inside_bars(different), shared_edges(different), different, has_cuts)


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
    """

    overlays: list[Box]
    rectangle: Box
    left: float
    kinds: dict[str, float]
    faces: Box | None = None
    frames: range = range(0)
    possible: Sequence[Overlay] = ()
    flawed: Sequence[Flaw] = ()


class OverlaySearch:
    """Looks at clips of two frames or more."""

    def __init__(self, network: Network) -> None:
        self._network, self._find_text = network, PPOCRTextArea(surely=_SURE_TEXT).boxes
        self._read_text = FastTextArea(large=0, small_print=False).boxes
        self._face_network = FaceNetwork()
        self._fixed_in = lru_cache(maxsize=1)(self._find_fixed)  # the clips of a source come one after another
        self._button_in = lru_cache(maxsize=1)(lambda source: floating_button(source.frames))

    def search(
        self,
        frames: Luma,
        picture: Box,
        source: SourceLayout | None,
        timeline: Timeline | None = None,
        clip: AllFrames | None = None,
        known: Sequence[Overlay] = (),
    ) -> Findings:
        """`picture`: the image inside the bars. Without a `timeline` nothing is trimmed; `clip` gives more frames.

        The `known` overlays count as found.
        """
        timeline = timeline or Timeline(np.arange(len(frames)), np.arange(len(frames) + 1.0))
        frames, timeline = searched_frames(frames, timeline, clip)
        shared = source.shared if source else None
        others, fixed = (source.frames, self._fixed_in(source)) if source else (None, [])
        seen, regions = self.look(frames, shared, picture, range(len(frames)), others, fixed)
        motion = SceneMotion(frames, timeline.numbers, clip.run) if clip else None
        if motion:
            regions = motion.without_scenery(regions, np.arange(len(frames)))
        found = [_overlay(each, picture, timeline.around(each.shown)) for each in regions]
        found += [each._replace(box=each.box.within(picture)) for each in known if each.box.within(picture).area]
        in_corner = corner_inset(frames, picture, is_suspected=_kinds(seen.kinds)["inset"] > _SUSPECTED_INSET)
        controls = self._phone_controls(frames, source)
        for box in filter(None, (agency_mark(frames, picture), in_corner, *controls)):
            if box.within(picture).area:
                found.append(Overlay(box.grown(_MARGIN_PX, _MARGIN_PX).within(picture), _MATCHED, (timeline.whole,)))
        changing = ChangingText(frames, timeline, picture, self._read_text)
        found += changing.in_regions(regions)
        found += changing.at_sudden_changes(clip.run, found) if clip else []
        is_card = seen.kinds[:, KINDS.index("title_card")] > _TITLE_CARD
        timeline = timeline.with_flaws(timeline.around(is_card), "a title card")
        without_end = timeline.with_flaws(timeline.end_of_video(_STOPPING_S), CONTROLS)
        if controls and without_end.has_unflawed_range:  # or else the clip would keep its other flaws too
            timeline = without_end

        may_crop = any(each.probability >= POSSIBLE for each in found)
        places = evenly(np.arange(len(frames)), FACE_FRAMES) if may_crop else [len(frames) // 2]
        faces = [
            face for at in places for face in self._faces(frames[at], picture, _certain(found, timeline.numbers[at]))
        ]
        subject = subject_weights(frames, picture, _certain(found)) if may_crop else np.ones((0, 0), np.float32)
        inset, last_look = None, (seen, picture)
        # A plate or a second line can look like scenery beside an overlay, and show once that is gone.
        for _ in range(_CROPS):
            repair = best_repair(picture, found, timeline, lambda boxes: best_rectangle(picture, boxes, faces, subject))
            is_kept = (timeline.numbers >= repair.frames.start) & (timeline.numbers < repair.frames.stop)
            is_cropped = _SMALLEST_CHECKED * picture.area <= repair.rectangle.area < picture.area
            if not is_cropped or is_kept.sum() < 2:
                break
            numbers = evenly(np.arange(is_kept.sum()), _CHECKED_FRAMES).tolist()
            checked, regions = self.look(frames[is_kept], shared, repair.rectangle, numbers)
            inset = _kinds(checked.kinds)["inset"]  # the crop may have removed it
            last_look = checked, repair.rectangle
            regions = [each for each in regions if each.box.area < _LARGEST_AGAIN * repair.rectangle.area]
            if motion:
                regions = motion.without_scenery(regions, np.flatnonzero(is_kept)[numbers])
            found += (again := [_overlay(each, picture, (timeline.whole,)) for each in regions])
            if all(each.probability < LIKELY for each in again):
                break

        kinds = _kinds(seen.kinds[is_kept] if is_kept.any() else seen.kinds)
        kinds["inset"] = kinds["inset"] if inset is None else inset
        shown = picture.of(frames[is_kept] if is_kept.any() else frames)
        is_suspected = kinds["inset"] > _SUSPECTED_INSET and not in_corner
        marked = [box.moved(-picture.left, -picture.top) for box in _marked(*last_look)] if is_suspected else []
        if is_suspected and not has_straight_outline(shown, marked):
            kinds["inset"] = _SUSPECTED_INSET
        if is_on_black(shown):
            kinds["title_card"] = max(kinds["title_card"], _MATCHED)
        rectangle, kept = repair
        return Findings(
            _certain(found), rectangle, repair.left_of(found), kinds, _around_main(faces), kept, found, timeline.flawed
        )

    def look(
        self,
        frames: Luma,
        shared: Edges | None,
        box: Box,
        numbers: Sequence[int],
        source_frames: Luma | None = None,
        fixed: Sequence[Region] = (),
    ) -> tuple[Prediction, list[Region]]:
        """At this part of the frames with these numbers."""
        size = size_for(box.width, box.height)
        resized = np.stack([cv2.resize(frame, size) for frame in box.of(frames)])
        planes = Planes(resized, None if shared is None else cv2.resize(box.of(shared), size))
        seen = self._network.predict([planes.of_frame(number) for number in numbers])
        shown = frames[list(numbers)]
        return seen, find_regions(seen.overlay, shown, shared, box, self._find_text, source_frames, fixed)

    def _phone_controls(self, frames: Luma, source: SourceLayout | None) -> list[Box]:
        """Return the floating button and the home bar of a phone's screen recording."""
        button = floating_button(frames)
        # The scene shows through the button, and least in the mean of the whole source.
        if button is None and source and source.frames is not None:
            button = self._button_in(source)
        return [box for box in (button, home_bar(frames)) if box]

    def _find_fixed(self, source: SourceLayout) -> list[Region]:
        """Return the certain overlays that different shots of a source have in the same place."""
        if not source.has_cuts or source.shared is None or source.frames is None:
            return []
        numbers = evenly(np.arange(len(source.frames)), _CHECKED_FRAMES).tolist()
        _, regions = self.look(source.frames, source.shared, source.picture, numbers)
        certain = (each for each in regions if each.probability >= CERTAIN and each.shown.all())
        return [each for each in certain if each.box.area < _LARGEST_FIXED * source.picture.area]

    def _faces(self, frame: Luma, picture: Box, overlays: Sequence[Box]) -> list[Face]:
        return faces_of_scene([Face(box.within(picture), p) for box, p in self._face_network.find(frame)], overlays)


def is_on_black(frames: Luma) -> bool:
    """Return whether most frames show only something in the middle of pure black, as an animated logo does."""

    def shows_logo(frame: Luma) -> bool:
        is_lit = frame[::2, ::2] > _PURE_BLACK
        left, _, width, _ = cv2.boundingRect(is_lit.view(np.uint8))
        is_centred = abs((left + width / 2) / is_lit.shape[1] - 0.5) < _OFF_CENTRE
        is_framed = not (is_lit[[0, -1]].any() or is_lit[:, [0, -1]].any())
        return is_framed and is_centred and bool(is_lit.mean() < _LARGEST_LOGO)

    return 2 * sum(map(shows_logo, frames)) > len(frames)


def faces_of_scene(faces: Sequence[Face], overlays: Sequence[Box]) -> list[Face]:
    """Leave out the faces that are part of a logo or a sticker."""
    return [Face(box, p) for box, p in faces if all(box.within(each).area < 0.8 * box.area for each in overlays)]


def _marked(seen: Prediction, part: Box) -> list[Box]:
    """Return where the network suspects an inset in the part of the frames that it has seen."""
    return [box for box, _ in patches(seen.overlay, seen.overlay.mean(axis=0) / _MARKED_INSET, part)]


def _overlay(region: Region, picture: Box, during: tuple[range, ...]) -> Overlay:
    return Overlay(region.box.grown(_MARGIN_PX, _MARGIN_PX).within(picture), region.probability, during)


def _certain(overlays: Sequence[Overlay], frame: int | None = None) -> list[Box]:
    """The boxes of the certain ones, in one frame of the clip or in any."""
    shown = overlays if frame is None else [each for each in overlays if each.shows_in(range(frame, frame + 1))]
    return [each.box for each in shown if each.probability >= CERTAIN]


def _kinds(of_frames: np.ndarray) -> dict[str, float]:
    return dict(zip(KINDS, of_frames.mean(axis=0).tolist(), strict=True))


def _around_main(faces: Sequence[Face]) -> Box | None:
    if not (boxes := main_faces(faces)):
        return None
    lefts, tops, rights, bottoms = zip(*boxes, strict=True)
    return Box(min(lefts), min(tops), max(rights), max(bottoms))

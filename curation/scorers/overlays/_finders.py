"""The finders of overlays and of flawed frames. They report what they see, and choose no crop and no range."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from curation.scorers.overlays._changing_text import ChangingText
from curation.scorers.overlays._insets import corner_inset
from curation.scorers.overlays._network import KINDS, Prediction
from curation.scorers.overlays._phone import CONTROLS, floating_button, home_bar
from curation.scorers.overlays._regions import FindText, Region
from curation.scorers.overlays._repair import Overlay, Timeline
from curation.scorers.overlays.agencies import agency_mark
from curation.scorers.overlays.bars import Luma, Rect

MATCHED = 0.99
"""The probability of what its own test has found, such as an agency's mark or a logo on black."""
SUSPECTED_INSET = 0.5

_TITLE_CARD = 0.95  # the probability from which a single frame is one; that of plain scenes wavers below it
_STOPPING_S = 2.0  # in which a person opens the menus that stop a screen recording
_MARGIN_PX = 3


@dataclass(frozen=True)
class View:
    """What the finders look at.

    Attributes:
        frames: the searched frames of a clip, which have the timeline's `numbers`.
        picture: the image inside the bars.
        run: tiny copies of all its frames, if it has them.
        prediction, regions: what the network sees in `frames`.
        known: overlays that count as found.
        read_text: finds only lines whose characters can be read.
        button_of_source: a phone's floating button in the frames of the whole video.
    """

    frames: Luma
    picture: Rect
    timeline: Timeline
    run: Luma | None
    prediction: Prediction
    regions: Sequence[Region]
    known: Sequence[Overlay]
    read_text: FindText
    button_of_source: Rect | None

    @cached_property
    def corner_inset(self) -> Rect | None:
        """The box from a corner to the far sides of an inset."""
        is_suspected = float(self.prediction.kinds.mean(axis=0)[KINDS.index("inset")]) > SUSPECTED_INSET
        return corner_inset(self.frames, self.picture, is_suspected=is_suspected)

    @cached_property
    def phone_controls(self) -> list[Rect]:
        """The floating button and the home bar of a phone's screen recording."""
        # The scene shows through the button, and least in the mean of the whole source.
        button = floating_button(self.frames) or self.button_of_source
        return [box for box in (button, home_bar(self.frames)) if box]

    def overlay(self, box: Rect, probability: float, during: tuple[range, ...]) -> Overlay:
        """Return an overlay with a margin around this box."""
        return Overlay(box.grown(_MARGIN_PX, _MARGIN_PX).within(self.picture), probability, during)


def find_overlays(view: View) -> list[Overlay]:
    """Return the possible overlays of a clip. Each finder is told what those before it have found."""
    found: list[Overlay] = []
    for finder in (_by_network, _known, _by_shape, _changing_text):
        found += finder(view, found)
    return found


def with_flawed_frames(view: View) -> Timeline:
    """Return the timeline with the title cards, and with the end of a phone's screen recording."""
    is_card = view.prediction.kinds[:, KINDS.index("title_card")] > _TITLE_CARD
    timeline = view.timeline.with_flaws(view.timeline.around(is_card), "a title card")
    without_end = timeline.with_flaws(timeline.end_of_video(_STOPPING_S), CONTROLS)
    if view.phone_controls and without_end.has_unflawed_range:  # or else the clip would keep its other flaws too
        return without_end
    return timeline


def _by_network(view: View, found: Sequence[Overlay]) -> list[Overlay]:
    return [view.overlay(each.box, each.probability, view.timeline.around(each.shown)) for each in view.regions]


def _known(view: View, found: Sequence[Overlay]) -> list[Overlay]:
    inside = (each._replace(box=each.box.within(view.picture)) for each in view.known)
    return [each for each in inside if each.box.area]


def _by_shape(view: View, found: Sequence[Overlay]) -> list[Overlay]:
    boxes = agency_mark(view.frames, view.picture), view.corner_inset, *view.phone_controls
    return [
        view.overlay(box, MATCHED, (view.timeline.whole,)) for box in boxes if box and box.within(view.picture).area
    ]


def _changing_text(view: View, found: Sequence[Overlay]) -> list[Overlay]:
    if view.run is None:
        return []
    return ChangingText(view.frames, view.timeline, view.picture, view.read_text).at_sudden_changes(view.run, found)

"""Ranges of a video's frames, named by their timestamps, which are the same however the video is cut."""

from collections.abc import Iterable
from typing import NamedTuple


class Span(NamedTuple):
    """The frames whose pts is in [start, end)."""

    start: int
    end: int

    @property
    def length(self) -> int:
        return self.end - self.start

    def common(self, other: "Span") -> "Span":
        """Return the frames that both have. Its length is not positive if there are none."""
        return Span(max(self.start, other.start), min(self.end, other.end))

    def overlaps(self, other: "Span") -> bool:
        return self.start < other.end and other.start < self.end


def united(spans: Iterable[Span]) -> list[Span]:
    """Return the same frames as the fewest spans, in order."""
    found: list[Span] = []
    for span in sorted(each for each in spans if each.length > 0):
        if found and span.start <= found[-1].end:
            found[-1] = Span(found[-1].start, max(found[-1].end, span.end))
        else:
            found.append(span)
    return found


def without(spans: Iterable[Span], removed: Iterable[Span]) -> list[Span]:
    """Return what is left of each span when these frames are taken out."""
    left = list(spans)
    for gap in united(removed):
        pieces = []
        for span in left:
            pieces += [span.common(Span(span.start, gap.start)), span.common(Span(gap.end, span.end))]
        left = [piece for piece in pieces if piece.length > 0]
    return left

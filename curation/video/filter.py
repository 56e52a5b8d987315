"""FFmpeg's filters, for frames."""

from fractions import Fraction

import av
from av.filter import Graph
from av.video.frame import VideoFrame


class Filter:
    """One of ffmpeg's filters, for frames that are like the first."""

    def __init__(self, like: VideoFrame, name: str, options: str = "", size: tuple[int, int] | None = None) -> None:
        """`size`: the frames' width and height, if they are not those of `like`."""
        self._graph = Graph()
        width, height = size or (like.width, like.height)
        source = self._graph.add_buffer(
            width=width, height=height, format=like.format, time_base=like.time_base or Fraction(1)
        )
        chosen = self._graph.add(name, options)
        source.link_to(chosen)
        chosen.link_to(self._graph.add("buffersink"))
        self._graph.configure()

    def push(self, frame: VideoFrame | None) -> list[VideoFrame]:
        """What comes out when a frame goes in; None is the end."""
        self._graph.push(frame)
        out: list[VideoFrame] = []
        try:
            while isinstance(made := self._graph.pull(), VideoFrame):
                out.append(made)
        except (av.error.BlockingIOError, av.error.EOFError):
            pass
        return out

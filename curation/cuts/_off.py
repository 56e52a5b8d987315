"""`cuts.detector: off`, for videos that are cut already: each is one shot."""

from curation.cuts.cut import Cut, Seen, unseen
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo


class NoDetector:
    """Finds no cuts. It still decodes every frame, to find damage."""

    name = "off"

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`."""
        video = frames or FilmFrames(info)
        decoded = video.decoded_frames
        for number, _ in video.every():
            seen(number / info.frames)
        if video.decoded_frames == decoded:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        return []

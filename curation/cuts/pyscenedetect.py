"""PySceneDetect's detectors with their defaults, on this project's frames: what many datasets were cut with.

They find hard cuts only. The cascade scores frames as its ContentDetector does (`pairs.content_scores`).
"""

import cv2
from scenedetect import AdaptiveDetector, ContentDetector, FrameTimecode
from scenedetect.scene_manager import DEFAULT_MIN_WIDTH, compute_downscale_factor

from curation.cuts.cut import Cut, Seen, cut_time_s, unseen
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo

_KINDS = {"adaptive": AdaptiveDetector, "content": ContentDetector}


class PySceneDetector:
    """AdaptiveDetector or ContentDetector behind the interface of all detectors; every frame is decoded."""

    def __init__(self, name: str) -> None:
        self.name = name

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`."""
        film = frames or FilmFrames(info)
        finder = _KINDS[self.name]()
        rate, (width, height) = float(info.nominal_rate), info.display_size
        shrink = compute_downscale_factor(width, DEFAULT_MIN_WIDTH)
        found: list[FrameTimecode] = []
        at = None
        for number, rgb in film.stream(size=(round(width / shrink), max(1, round(height / shrink)))):
            at = FrameTimecode(number, rate)
            found += finder.process_frame(at, cv2.cvtColor(rgb, cv2.COLOR_RGB2BGR))
            seen(number / info.frames)
        if at is None:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        numbers = sorted({each.frame_num for each in [*found, *finder.post_process(at)]})
        return [Cut(number, cut_time_s(info, number), "hard", number, number, 1.0, rate) for number in numbers]

"""Overlays on a small image inside wide bars."""

import av
import cv2
import numpy as np
import pytest

from curation.source import SourceSettings
from tests.curation.inspected import InspectingStage
from tests.curation.scorers.drawn_text import with_text
from tests.media import film_frames

pytestmark = pytest.mark.quick
WIDTH, HEIGHT, BAR_PX = 576, 324, 350


def test_small_text_in_the_middle_third_of_a_portrait_frame_is_cropped_away(tmp_path):
    height = HEIGHT + 2 * BAR_PX
    with av.open(str(tmp_path / "portrait.mp4"), "w") as container:
        stream = container.add_stream("libx264", 12, {"crf": "16", "preset": "ultrafast"}, width=WIDTH, height=height)
        for frame in film_frames("bigbuckbunny.mp4", 20):
            image, _ = with_text(cv2.resize(frame, (WIDTH, HEIGHT)), 0.035, at=(0.3, 0.9))
            container.mux(stream.encode(av.VideoFrame.from_ndarray(np.pad(image, ((BAR_PX, BAR_PX), (0, 0), (0, 0))))))
        container.mux(stream.encode())
    stage = InspectingStage(SourceSettings(min_s=1), overlays=True, columns=["picture_area", "crop_area"])
    segment, _ = stage.run(tmp_path / "portrait.mp4")
    row = segment.clips[0].row
    assert row["clean_top"] * height == pytest.approx(BAR_PX, abs=2)
    assert 0.8 < (row["clean_bottom"] * height - BAR_PX) / HEIGHT < 0.91

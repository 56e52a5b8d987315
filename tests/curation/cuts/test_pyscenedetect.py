"""PySceneDetect's detectors find here what they find by themselves, and the cascade scores frames as they do."""

import numpy as np
import pytest
import scenedetect
from scenedetect import AdaptiveDetector, ContentDetector, FrameTimecode

from curation.cuts import detector
from curation.cuts.pairs import bgr, content_scores, thumb
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.media import small_bikes


@pytest.mark.parametrize(("name", "kind"), [("adaptive", AdaptiveDetector), ("content", ContentDetector)])
def test_pyscenedetects_detectors_find_what_they_find_by_themselves(name: str, kind: type) -> None:
    path = small_bikes()
    theirs = [int(start.frame_num) for start, _ in scenedetect.detect(str(path), kind())][1:]
    assert [cut.frame for cut in detector(name).detect(probe(path))] == theirs


@pytest.mark.parametrize("luma_only", [False, True])
def test_the_passes_score_frames_as_pyscenedetects_content_detector(luma_only: bool) -> None:
    thumbs = np.stack([thumb(frame) for _, frame in FilmFrames(probe(small_bikes())).exact(np.arange(0, 250, 25))])
    stats = scenedetect.StatsManager()
    theirs = ContentDetector(luma_only=luma_only)
    theirs.stats_manager = stats
    times = [FrameTimecode(k, 25.0) for k in range(len(thumbs))]
    for at, picture in zip(times, np.split(bgr(thumbs), len(thumbs)), strict=True):
        theirs.process_frame(at, np.ascontiguousarray(picture))
    expected = [stats.get_metrics(at, ["content_val"])[0] for at in times[1:]]
    assert content_scores(thumbs, grey=luma_only) == pytest.approx(expected)

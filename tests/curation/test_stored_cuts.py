"""A stored clip whose overlays are scored again keeps its trim for a possible cut."""

import pytest

from curation.scoring.finished_clip import FinishedClip
from curation.source import SourceSettings, SourceStage
from curation.stored_clip import StoredClipStage
from tests.media import Shot, make_film

pytestmark = pytest.mark.quick


def test_scoring_the_overlays_again_keeps_the_trim_for_a_possible_cut(tmp_path):
    make_film(tmp_path / "a.mp4", [Shot("bikes.2", 50), Shot("bikes.1", 12)], size=(256, 144))
    segment, _ = SourceStage(SourceSettings(overlays=True, min_confidence=1.0)).run(tmp_path / "a.mp4")
    (clip,) = segment.clips
    assert (clip.row["clean_reason"], clip.row["clean_end_frame"]) == ("a possible cut", 50)

    stored = FinishedClip({key: value for key, value in clip.row.items() if "clean_" not in key}, clip.data, b"")
    StoredClipStage(SourceSettings(overlays=True, columns=["crop_area"])).take_up(stored, clip.row["frames"])
    assert (stored.row["clean_reason"], stored.row["clean_end_frame"]) == ("a possible cut", 50)
    assert stored.row["clean_continuity"] > 0.7 > stored.row["continuity"]

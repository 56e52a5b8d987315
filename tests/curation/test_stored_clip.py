"""A stored clip that cannot be decoded says so."""

from curation.scoring.finished_clip import FinishedClip
from curation.source import SourceSettings
from curation.stored_clip import StoredClipStage

SETTINGS = SourceSettings(min_s=1.0, max_s=3.0, key_frames=True, small_frames=True)


def test_a_clip_that_is_no_film_has_no_frames() -> None:
    clip = FinishedClip({"start_s": 0.0, "duration_s": 1.0, "start_frame": 0}, b"no film", b"")
    StoredClipStage(SETTINGS).take_up(clip, 25)
    assert (clip.frames, clip.small) == ([], None)
    assert clip.row["motion_coarse_error"] == clip.row["black_error"] == "not_a_video"

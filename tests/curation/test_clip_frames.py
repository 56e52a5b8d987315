"""A clip's scores depend on its file and its evidence alone, and a job decodes each copied frame once."""

import pickle
import subprocess
from contextlib import nullcontext

import cv2
import numpy as np
import pytest
import torch

from curation.clips.clean_range import CleanRange
from curation.clips.delivery import Box, plan_delivery
from curation.clips.evidence import Evidence, read_evidence
from curation.clips.frames import ClipFrames
from curation.scorers.overlays.overview import evidence_of_clips
from curation.scorers.overlays.scorer import Overlays
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Context
from curation.source import SourceSettings, _shots
from curation.video import frames
from tests.curation.inspected import InspectingStage, inspected_again
from tests.media import Shot, film, make_film
from tests.simulated_cuda import simulated_cuda
from tests.sweeps import with_long

SETTINGS = SourceSettings(min_s=1.0)
SHOTS = Shot("bikes.2", 40), Shot("bunny", 40)


@pytest.fixture
def decoded(monkeypatch):
    """The numbers of the frames that are decoded for cuts and scores."""
    numbers, decode = [], frames.decode

    def counted(*arguments, **options):
        for number, frame in decode(*arguments, **options):
            numbers.append(number)
            yield number, frame

    monkeypatch.setattr(frames, "decode", counted)
    return numbers


@pytest.fixture(scope="module")
def video(tmp_path_factory):
    return make_film(tmp_path_factory.mktemp("frames") / "a.mp4", SHOTS).path


def clips_of(path, settings=SETTINGS, **options):
    segment, _ = InspectingStage(settings, **options).run(path)
    return segment.clips


def test_every_frame_of_copied_clips_is_decoded_once(video, decoded):
    clips = clips_of(video)
    assert decoded == list(range(80))
    assert [(clip.row["sharpness"] > 0, bool(clip.thumbnail)) for clip in clips] == [(True, True)] * 2


def test_a_video_too_long_to_keep_gets_the_same_scores(video, decoded, monkeypatch):
    kept = clips_of(video)
    monkeypatch.setattr(_shots, "_KEPT_FRAMES", 50)
    clips = clips_of(video)
    assert 2 * 80 < len(decoded) <= 2 * 80 + 40
    assert [(clip.row, clip.thumbnail) for clip in clips] == [(clip.row, clip.thumbnail) for clip in kept]


ENCODINGS = {
    "edges": {"gop": 15, "scenecut": False},
    "open": {"gop": 15, "scenecut": False, "open_gop": True, "bframes": 3},
    "turned": {"rotation": 90, "flipped": True},
    "variable": {"vfr": True},
    "blocky": {"size": (720, 720), "crf": 44},
    "hevc": {"codec": "libx265", "ten_bit": True},
    "vp9": {"codec": "libvpx-vp9"},
}


@pytest.mark.parametrize("name", with_long(ENCODINGS, "edges", "turned"))
def test_a_stored_clip_gets_the_scores_of_its_job(tmp_path, name):
    options = {"overlays": True, "crop_limit": 0.4}
    path = make_film(tmp_path / ("a.webm" if name == "vp9" else "a.mp4"), SHOTS, **ENCODINGS[name]).path
    clips = clips_of(path, **options)
    assert [clip.row["crop_area"] > 0 for clip in clips] == [True, True]
    assert [inspected_again(clip, **options).row for clip in clips] == [clip.row for clip in clips]


def test_a_stored_clip_is_trimmed_at_a_possible_cut_with_and_without_its_evidence(tmp_path):
    make_film(tmp_path / "a.mp4", [Shot("bikes.2", 50), Shot("bikes.1", 12)], size=(256, 144))
    (clip,) = clips_of(tmp_path / "a.mp4", SourceSettings(min_confidence=1.0), overlays=True)
    (found,) = evidence_of_clips([clip.data], [clip.row["frames"]])
    for evidence in (clip.evidence, found.as_bytes()):
        row = inspected_again(FinishedClip(clip.row, clip.data, b"", evidence), overlays=True).row
        assert (row["clean_reason"], row["clean_end_frame"]) == ("a possible cut", 50)
        assert row["clean_continuity"] > 0.7 > row["continuity"]


@pytest.mark.long
def test_the_shots_of_a_video_get_one_crop_from_its_bars(tmp_path):
    options = ["-vf", "scale=960:404,pad=960:540:0:68,gblur=1.2", "-preset", "veryfast", "-crf", "30", "-threads", "1"]
    subprocess.run(["ffmpeg", "-v", "error", "-i", film("bikes.mp4"), *options, tmp_path / "a.mp4"], check=True)
    clips = clips_of(tmp_path / "a.mp4", overlays=True, columns=["picture_area", "crop_area"])
    (box,) = {plan_delivery(clip.row, 0.4).box for clip in clips}
    assert len(clips) > 2
    assert 68 <= box.top < box.top + 392 < box.top + box.height <= 472


@pytest.mark.parametrize("part", [(None, None), (Box(40, 20, 200, 140), CleanRange(10, 60, 0.4, 2.4))])
@pytest.mark.parametrize(("fps", "short_side"), [(None, 480), (2, 64), (2, 128), (5, 96)])
def test_frames_do_not_depend_on_what_was_decoded_before(video, fps, short_side, part):
    data = video.read_bytes()
    alone = ClipFrames(data, 0.2).rgb(fps, short_side, *part)
    later = pickle.loads(pickle.dumps(ClipFrames(data, 0.2).decode())).rgb(fps, short_side, *part)
    assert all(np.array_equal(*pair) for pair in zip(alone, later, strict=True))
    assert min(alone[0].shape[1:3]) == min(short_side, 140 if part[0] else 180)
    assert not part[1] or 0.4 <= alone[1].min() < alone[1].max() < 2.4


def test_a_thumbnail_is_from_the_middle_of_what_is_delivered(video):
    for clip in (ClipFrames(video.read_bytes()), ClipFrames(video.read_bytes()).decode()):
        for trim in (CleanRange(0, 40, 0.0, 1.6), CleanRange(40, 80, 1.6, 3.2)):
            image = cv2.imdecode(np.frombuffer(clip.thumbnail(trim), np.uint8), cv2.IMREAD_COLOR_RGB)
            shown, _ = clip.rgb(25, 180, None, trim)
            assert np.abs(shown[5:-4].astype(int) - image).mean(axis=(1, 2, 3)).min() < 5


def test_a_clip_that_is_no_video_says_so():
    row = inspected_again(FinishedClip({"start_s": 0.0, "duration_s": 1.0}, b"no film")).row
    assert row["motion_coarse_error"] == row["black_error"] == "not_a_video"


def test_evidence_of_a_later_release_is_read():
    assert read_evidence(b'{"min_s": 2.0, "unknown": 1}\n') == Evidence(min_s=2.0)
    assert read_evidence(b"") == read_evidence(Evidence().as_bytes()) == Evidence()


@pytest.mark.parametrize("is_real", [False, True], ids=["simulated", "real"])
def test_a_gpu_gives_the_crop_and_the_verdicts_of_the_cpu(tmp_path, is_real):
    if is_real and not torch.cuda.is_available():
        pytest.skip("needs a GPU")
    path, mark = tmp_path / "a.mp4", "drawtext=text=Channel 7 news:x=160:y=255:fontsize=22:fontcolor=white:borderw=2"
    logo = ["-t", "2", "-vf", f"scale=512:288,{mark}", "-preset", "veryfast", "-threads", "1"]
    subprocess.run(
        ["ffmpeg", "-v", "error", "-i", film("carphone_pristine.mp4"), *logo, tmp_path / "a.mp4"], check=True
    )
    (clip,) = clips_of(path, overlays=True)
    assert clip.row["crop_area"] < 1
    assert clip.row["face_left"] is not None
    on_gpu = FinishedClip(dict(clip.row), clip.data, b"", clip.evidence)
    with nullcontext() if is_real else simulated_cuda():
        in_this_process(Task(Overlays(), Overlays.columns, {}), Context("cuda"), {}).run([on_gpu])
    assert on_gpu.row.pop("overlay_boxes") == [pytest.approx(box, abs=1e-3) for box in clip.row.pop("overlay_boxes")]
    numbers = {name: value for name, value in clip.row.items() if isinstance(value, float)}
    assert on_gpu.row == clip.row | {name: pytest.approx(value, abs=1e-4) for name, value in numbers.items()}

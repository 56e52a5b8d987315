"""`crop: auto`: clips are judged inside their clean rectangle, and every export holds just that, at the true rate."""

import io
import json
import tarfile
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.clips.cut import cut_clips
from curation.clips.render import render
from curation.dataset.schema import CLIPS
from curation.errors import CannotDecode
from curation.rules.rules import RulesError, parse_rules
from curation.scoring.column import SCORED_ON
from curation.video.decode import decode
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from curation.video.raw_frames import stored_planes
from pipelines.api.clips import open_clips
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.queries.preset_preview import clean_preview
from pipelines.catalog.verdicts.stale import recorded
from pipelines.job import closing
from pipelines.job.job_rules import saved_rules
from pipelines.job.status.live import Progress
from pipelines.job.steps import Job
from pipelines.report.page import write_report
from pipelines.spec import parse_spec
from pipelines.spec.presets import with_preset
from pipelines.trainers.kept import open_kept
from tests.curation.clips.clip_proof import span
from tests.curation.clips.deliveries import cropped, delivery_of
from tests.media.encode import make_film
from tests.media.shots import Shot
from tests.pipelines.decisions import decide
from tests.pipelines.export.cropping import flawed_dataset, footage
from tests.synthetic import make_dataset


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return flawed_dataset(tmp_path / "set")


def frames(data: bytes) -> np.ndarray:
    with av.open(io.BytesIO(data), "r") as video:
        return np.stack([frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)]).astype(np.float32)


def originals(delivered: np.ndarray, clean: np.ndarray) -> list[int]:
    """For each frame, the number of the most similar clean one."""
    return [int(np.abs(clean[:, ::4, ::4] - frame[::4, ::4]).mean((1, 2, 3)).argmin()) for frame in delivered]


def has_flaws(data: bytes) -> bool:
    """Whether a pixel has the colour of the bars or of the logo."""
    red, green, blue = np.moveaxis(frames(data), 3, 0)
    return bool((np.abs(green - (red + blue) / 2) > 170).any())


def test_clips_are_judged_by_what_is_left_inside_the_rectangle(root: Path) -> None:
    clips = open_clips(root)
    ids, rules = [clip.clip_id for clip in clips], {"text_area": {"max": 0.07}}
    assert not clips.filter(rules)
    made = decide(str(root), {"rules": rules, "crop": "auto"}, "clean")
    why = {row["clip_id"]: row["reasons"] for row in pq.read_table(root / "decisions/clean.parquet").to_pylist()}
    assert [why[each][:1] for each in ids] == [[], ["crop_loss above"], ["text_area above"], ["crop_loss unscored"]]
    assert made["repaired"] == {"cropped": 1, "trimmed": 0, "retimed": 1}
    assert parse_rules(made) == parse_rules({"rules": rules, "crop": "auto"})
    assert [clip.clip_id for clip in clips.filter({"crop": "auto"}).filter({"height": {"min": 120}})] == [ids[2]]
    assert len(clips.filter({"crop": "auto", "crop_loss": {"max": 0.5}}).filter(rules).save("wide")) == 2
    page = Path(write_report(str(root), "clean")).read_text()
    assert "cropped to 224×108, 30 → 25 fps" in page
    assert '<rect x="0" y="18" width="128" height="108"/>' in page
    assert "Save the decision again" not in page


def test_a_dataset_without_rectangles_says_how_to_get_them(tmp_path: Path) -> None:
    with pytest.raises(RulesError, match="clipmill score"):
        decide(str(make_dataset(tmp_path, clips=2, media=False)), {"crop": "auto"}, "clean")


def test_a_job_takes_crop_from_its_spec_or_preset_and_rescoring_keeps_the_saved_one(root: Path) -> None:
    data, dataset = {"input": {"uris": ["videos"]}, "shards": {"write": False}}, Dataset(root)
    plain, cropping = parse_spec(data, "job"), parse_spec(data | {"decision": {"crop": "auto"}}, "job")
    assert with_preset(plain).decision.crop == "auto"
    for spec in (cropping, plain):
        closing.decide(Job(spec, dataset, Progress(), lambda _: None, saved_rules(dataset, "default")))
        assert read_decision(dataset, "default")["repaired"] == {"cropped": 1, "trimmed": 0, "retimed": 1}


@pytest.mark.filterwarnings("ignore:preset clean")
def test_a_job_without_rules_is_told_what_clean_would_do(root: Path) -> None:
    _, drop, repair, unscored, _ = clean_preview(Dataset(root), "default")
    assert unscored.endswith(f"clipmill score {root}")
    assert f"{4 - len(open_clips(root).filter('clean'))} of 4 clips (crop_loss 1" in drop
    assert "unscored" not in drop  # the preset lets such clips pass
    assert "1 clip cropped, 1 clip with repeated frames removed" in repair


@pytest.mark.long
def test_shards_hold_the_repaired_clip_and_say_so(root: Path) -> None:
    stored = list(open_clips(root))
    decide(str(root), {}, "clean")
    open_clips(root, "clean").write_shards()  # which are then out of date
    decide(str(root), {"crop": "auto", "by_hand": {"keep": [stored[1].clip_id, stored[3].clip_id]}}, "clean")
    with tarfile.open(open_clips(root, "clean").write_shards()[0]) as tar:
        members = {each.name: tar.extractfile(each).read() for each in tar}  # type: ignore[union-attr]
    videos = [members[f"{clip.clip_id}.mp4"] for clip in stored]
    assert originals(frames(videos[0]), frames(footage("crop=224:108:0:0"))) == list(range(50))
    assert not has_flaws(videos[0])
    assert videos[0] == bytes(open_clips(root, "clean")[0])
    with av.open(io.BytesIO(videos[0]), "r") as video:
        assert (video.streams.video[0].average_rate, len(video.streams.audio)) == (25, 1)
    meta = json.loads(members[f"{stored[0].clip_id}.json"])
    assert [meta[key] for key in ("width", "frames", "rate_fps", "crop_box")] == [224, 50, 25, [0, 18, 224, 108]]
    assert frames(videos[1]).shape == (60, 108, 256, 3)  # kept manually: only its bars go
    assert videos[2:] == [bytes(clip) for clip in stored[2:]]


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(("trainer", "options"), [("folder", {}), ("musubi-tuner", {"lengths": (17,)})])
def test_a_trainer_export_replaces_whole_clips_by_repaired_ones(root: Path, trainer: str, options: Any) -> None:
    whole = open_clips(root)[:1]
    for clips, flawed in ((whole, True), (whole.filter({"crop": "auto"}), False)):
        (path,) = Path(clips.export(root.parent / "out", trainer, **options)).rglob("*.mp4")
        assert has_flaws(path.read_bytes()) == flawed


def test_scores_of_the_delivered_crop_are_not_stale_for_a_trainer(root: Path) -> None:
    rows = pq.read_table(root / "clips").to_pylist()
    rows[0] |= {score + SCORED_ON: "0,18,224,108" for score in recorded(CLIPS)}
    pq.write_table(pa.Table.from_pylist(rows, CLIPS), root / "clips/part-00000.parquet")
    decide(str(root), {"crop": "auto"}, "repaired")
    decide(str(root), {}, "whole")
    assert "stale" not in " ".join(open_kept(str(root), "repaired").warnings())
    assert "1 clip has stale scores" in open_kept(str(root), "whole").warnings()[0]


@pytest.mark.parametrize(
    "how",
    [
        {"rotation": 90, "sar": Fraction(3, 2)},
        {"rotation": 270, "flipped": True, "vfr": True},
        {"rotation": 180, "codec": "libx265", "ten_bit": True},
    ],
)
def test_the_rectangle_is_of_the_upright_frame_and_times_and_depth_stay(tmp_path: Path, how: Any) -> None:
    source = probe(make_film(tmp_path / "a.mp4", [Shot("carphone", 8)], size=(128, 96), **how).path)
    (tmp_path / "b.mp4").write_bytes(cropped((tmp_path / "a.mp4").read_bytes(), (10, 4, 64, 48)))
    result = probe(tmp_path / "b.mp4")
    before, after = (np.stack([f for _, f in FilmFrames(each).full(each.pts.tolist())]) for each in (source, result))
    assert np.abs(before[:, 4:52, 10:74].astype(int) - after).mean() < 4
    assert (result.bit_depth, result.duration_s) == (source.bit_depth, pytest.approx(source.duration_s))
    assert result.times_s == pytest.approx(source.times_s)


@pytest.mark.parametrize("how", [{}, {"ten_bit": True}, {"vfr": True}])
def test_a_crop_at_the_right_and_the_bottom_is_lossless(tmp_path: Path, how: Any) -> None:
    made = make_film(tmp_path / "a.mp4", [Shot("bunny", 40)], size=(130, 74), gop=10, scenecut=False, **how)
    source = probe(made.path)
    (clip,) = cut_clips(source, [span(source, 7, 34)])
    assert 0 < clip.copied_s < clip.frames / clip.rate_fps  # so it has the source's header and ours
    (tmp_path / "clip.mp4").write_bytes(clip.data)
    (tmp_path / "b.mp4").write_bytes(cropped(clip.data, (0, 0, 100, 40), header_crop=True))
    before, after = (list(decode(probe(tmp_path / name))) for name in ("clip.mp4", "b.mp4"))
    for (_, whole), (_, part) in zip(before, after, strict=True):
        assert np.array_equal(stored_planes(whole)[0][0][:40, :100], stored_planes(part)[0][0])
        assert whole.pts == part.pts
    assert cv2.VideoCapture(str(tmp_path / "b.mp4")).read()[1].shape == (40, 100, 3)


def test_a_clip_that_hides_more_rows_than_usual_is_re_encoded() -> None:
    data = footage("pad=256:144", "-bsf:v h264_metadata=crop_bottom=36")
    result = cropped(data, (0, 0, 128, 64), header_crop=True)
    assert np.abs(frames(result) - frames(data)[:, :64, :128]).mean() < 3


def test_colours_stay_and_a_clip_that_lacks_frames_is_an_error() -> None:
    data = footage("scale=out_range=pc:out_color_matrix=bt709", "-colorspace bt709 -color_range pc")
    for left in (0, 2):  # in the header, and re-encoded
        result = cropped(data, (left, 0, 128, 108), header_crop=True)
        assert np.abs(frames(result) - frames(data)[:, :, left : left + 128]).mean() < 3
        with av.open(io.BytesIO(result), "r") as video:
            assert next(video.decode(video=0)).colorspace == 1
            assert len(video.streams.audio) == 1
    delivery = delivery_of(data, (0, 0, 128, 108))
    with pytest.raises(CannotDecode, match="only 50 of"):
        render(data, replace(delivery, stored=delivery.stored._replace(frames=51)))

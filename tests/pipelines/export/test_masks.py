"""`overlays: mask`: which clips it keeps, and that each reader gets a mask over the pixels of their overlays."""

import io
import json
import tarfile
import tomllib
from pathlib import Path

import av
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from PIL import Image, ImageFilter

import clipmill
from curation.clips.mask import MASK, draw_mask, parse_mask
from curation.rules.repairs import AREA_INPUTS, mask_area
from curation.rules.rules import RulesError, parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.parts import is_large
from pipelines.report.page import write_report
from pipelines.spec import SpecError, parse_spec
from tests.pipelines.decisions import decide
from tests.pipelines.export.masked import OVERLAY, RULES, masked_dataset, overlay_pixels
from tests.pipelines.many_files import table_sizes

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


@pytest.fixture
def root(tmp_path):
    return tmp_path / "set"


@pytest.fixture
def ids(root):
    ids = masked_dataset(root)
    decide(root, RULES | {"overlays": "mask"}, "default")
    return ids


def kept(root):
    return clipmill.open(root, "default")


def kinds(clips, ids):
    return {kind for kind, clip_id in ids.items() if clip_id in {clip.clip_id for clip in clips}}


def decoded(data):
    with av.open(io.BytesIO(data), "r") as video:
        frames = list(video.decode(video=0))
    return np.stack([each.to_ndarray(format="rgb24") for each in frames]), [each.time for each in frames]


def shard_samples(root, **options):
    """By clip: the pixels of its overlay, and those of its mask."""
    (shard,), found = kept(root).write_shards(**options), {}
    with tarfile.open(shard) as tar:
        files = {member.name: tar.extractfile(member).read() for member in tar}
    for key in {name.partition(".")[0] for name in files}:
        frames, times_s = decoded(files[f"{key}.mp4"])
        mask = parse_mask(json.loads(files[f"{key}.json"])[MASK])
        found[key] = overlay_pixels(frames), draw_mask(mask, times_s, frames.shape[:0:-1][1:])
    return found


def assert_fits(overlay, mask, slack=1.0):
    assert overlay.any()
    assert not (overlay & ~mask).any()
    assert mask.sum() <= slack * overlay.sum()


def test_it_keeps_clips_with_a_small_mask_beside_the_faces_and_judges_what_is_outside(root, ids):
    assert kinds(kept(root), ids) == {"masked", "uncertain", "clean", "cropped"}
    assert kinds([clip for clip in kept(root) if clip.delivery.mask], ids) == {"masked", "uncertain"}
    assert kinds(clipmill.open(root).where(verdict="masked", decision="default"), ids) == {"masked", "uncertain"}
    assert read_decision(Dataset(root), "default")["repaired"]["masked"] == 2
    reasons = {row["clip_id"]: row["reasons"] for row in pq.read_table(root / "decisions/default.parquet").to_pylist()}
    assert reasons[ids["text"]] == ["text_area above"]
    assert "crop_loss above" in set(reasons[ids["large"]]) & set(reasons[ids["face"]])
    assert kept(root)[ids["masked"]].delivery.box == (0, 18, 256, 108)
    write_report(root, "default")
    assert '<svg class="mask" viewBox="0 18 256 108"' in (root / "report.html").read_text()


@pytest.mark.long
def test_a_dataset_in_many_parts_gets_the_same_decision_and_masks(root, ids):
    whole, rows = read_decision(Dataset(root), "default"), pq.read_table(root / "clips")
    for number in range(3):
        pq.write_table(rows.slice(3 * number, 3), root / f"clips/part-{number:05d}.parquet")
    with table_sizes(3, 1):
        assert is_large(Dataset(root))
        decide(root, RULES | {"overlays": "mask"}, "default")
        parted = read_decision(Dataset(root), "default")
        assert_fits(*shard_samples(root)[ids["masked"]])
    assert all(parted[key] == whole[key] for key in ("digest", "repaired", "rules"))


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"overlays": "drop"}, {"clean", "cropped"}),
        ({"overlays": {"mask": "40%"}}, {"masked", "uncertain", "clean", "cropped", "large"}),
        ({"crop_loss": {"max": 0}}, {"masked", "uncertain", "clean", "cropped"}),
        ({"height": {"min": 110}}, set()),
    ],
)
def test_its_limits_can_be_changed(root, ids, changes, expected):
    assert kinds(clipmill.open(root).filter({"extends": "default", "rules": changes}), ids) == expected


def test_it_implies_the_crop_in_rules_and_specs_and_refuses_other_values():
    assert parse_rules({"rules": {}, "overlays": "mask"}) == parse_rules({"crop": "auto", "overlays": {"mask": "20%"}})
    job = {"input": {"uris": ["a.mp4"]}, "output": "out"}
    for decision in ({"overlays": "mask"}, {"rules": {"overlays": "mask"}}):
        made = parse_spec(job | {"decision": decision}, "job").decision
        assert (made.crop, made.rules) == ("auto", {"overlays": {"mask": "20%"}})
    for rules in ({"overlays": "masks"}, {"overlays": {"mask": 0.2}}, {"overlays": "mask", "crop": "off"}):
        with pytest.raises(RulesError, match="overlays"):
            parse_rules(rules)
        with pytest.raises(SpecError, match="overlays"):
            parse_spec(job | {"decision": rules}, "job")


def test_a_dataset_without_the_boxes_is_told_how_to_get_them(root):
    masked_dataset(root)
    part = root / "clips/part-00000.parquet"
    pq.write_table(pq.read_table(part).drop_columns(["overlay_boxes"]), part)
    with pytest.raises(RulesError, match="have no overlay positions; `clipmill score DATASET`"):
        decide(root, {"overlays": "mask"}, "default")


def test_the_area_is_that_of_the_union_of_the_boxes_in_the_clean_range():
    def box(*sides, start_s=0.0):
        return OVERLAY | dict(zip(OVERLAY, (*sides, start_s, start_s + 1), strict=False))

    lists = [[box(0, 0, 1, 0.5), box(0.5, 0.25, 1, 1)], [], None, [box(0, 0, 1, 1), box(0, 0, 0.5, 0.5, start_s=1)]]
    columns = dict.fromkeys(AREA_INPUTS, [None] * 4) | {"overlay_boxes": lists, "picture_area": [1, 1, 1, 0.5]}
    columns |= {"clean_start_s": [None, None, None, 1], "clean_end_s": [None, None, None, 2]}
    np.testing.assert_array_equal(mask_area(pa.table(columns)), [0.75, 0, np.nan, 0.5])


@pytest.mark.parametrize(
    ("options", "slack"), [pytest.param({}, 1.0, marks=pytest.mark.long), ({"size": (96, 96), "fps": 16}, 1.6)]
)
def test_shards_carry_the_mask_in_their_own_frame_and_time(root, ids, options, slack):
    samples = shard_samples(root, **options)
    assert_fits(*samples[ids["masked"]], slack)
    assert not samples[ids["clean"]][1].any()


@pytest.mark.long
def test_the_mask_follows_a_split_a_trim_a_join_and_a_manual_crop(root, ids):
    clips = clipmill.open(root)
    first, second = clips.split_clip(ids["masked"], 1.0)
    clips.trim_clip(ids["uncertain"], start=0.8)
    clips.crop_clip(second.clip_id, (0.5, 0.125, 1, 0.875))
    samples = shard_samples(root)
    for clip_id in (first.clip_id, second.clip_id, ids["uncertain"]):
        assert_fits(*samples[clip_id])
    assert samples[second.clip_id][1].shape == (25, 108, 128)
    clips.crop_clip(second.clip_id, (0.62, 0.125, 1, 0.875))
    assert not kept(root)[second.clip_id].delivery.mask
    clips.crop_clip(second.clip_id, "auto")
    clips.join_clips(first.clip_id, second.clip_id)
    assert_fits(*shard_samples(root)[first.clip_id])


def export(root, folder, trainer):
    return Path(kept(root).export(folder, trainer=trainer, lengths=(5,), exact_size=(128, 96)))


def test_diffusion_pipe_gets_no_masks_for_ltx_video(root, ids, tmp_path):
    folder = Path(kept(root).export(tmp_path / "out", trainer="diffusion-pipe", model="ltx-video", lengths=(9,)))
    assert "mask_path" not in (folder / "dataset.toml").read_text()
    assert "does not read loss masks" in (folder / "left-out.csv").read_text()


@pytest.mark.long
@pytest.mark.parametrize("trainer", ["diffusion-pipe", pytest.param("ai-toolkit", marks=pytest.mark.long)])
def test_a_trainer_that_reads_masks_gets_an_image_for_each_video(root, ids, tmp_path, trainer):
    for kind in ("uncertain", "clean", "cropped"):
        kept(root).where(f"clip_id={ids[kind]}").drop()
    folder = export(root, tmp_path / "out", trainer)
    if trainer == "ai-toolkit":
        (entry,) = yaml.safe_load((folder / "datasets.yaml").read_text())["datasets"]
        assert entry["cache_latents_to_disk"]
        assert entry["cache_tensors_to_disk"]
    else:
        (entry,) = tomllib.loads((folder / "dataset.toml").read_text())["directory"]
    videos, with_overlay = sorted(folder.glob("*/*.mp4")), 0
    for video in videos:
        image = Image.open(Path(entry["mask_path"]) / f"{video.stem}.png")
        overlay = overlay_pixels(decoded(video.read_bytes())[0]).any(axis=0)
        assert image.size == overlay.shape[::-1]
        # The weight of each latent of 8x8 pixels: ai-toolkit takes its first pixel, and diffusion-pipe its middle.
        blurred = np.asarray(image.filter(ImageFilter.GaussianBlur(2)))
        weights = blurred[::8, ::8] if trainer == "ai-toolkit" else np.asarray(image)[4::8, 4::8]
        assert (weights[overlay.reshape(12, 8, 16, 8).any(axis=(1, 3))] < 0.1 * 255).all()
        assert weights.mean() > 0.7 * 255
        with_overlay += overlay.any()
    assert 0 < with_overlay < len(videos)

    clipmill.open(root).crop_clip(ids["masked"], (0.25, 0.125, 1, 0.875))
    export(root, folder, trainer)
    stems = {video.stem for video in folder.glob("*/*.mp4")}
    assert {mask.stem for mask in folder.glob("*/*.png")} == stems != {video.stem for video in videos}


def test_other_trainers_get_no_masked_clip_and_are_told_so(root, ids, tmp_path):
    folder = Path(kept(root).export(tmp_path / "out"))
    assert {video.stem.partition("-")[0] for video in folder.glob("*/*.mp4")} == {ids["clean"], ids["cropped"]}
    assert (folder / "left-out.csv").read_text().count("does not read loss masks") == 2
    for kind in ("clean", "cropped"):
        kept(root).where(f"clip_id={ids[kind]}").drop()
    with pytest.raises(clipmill.DatasetError, match=r"every clip .* is masked"):
        export(root, tmp_path / "other", "musubi-tuner")

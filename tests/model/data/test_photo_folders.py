"""A folder of photos is read like a shard, and every caption gets the trigger word."""

import os
import struct
from dataclasses import replace

import numpy as np
import pytest
from PIL import Image

from curation.fetch.input_policy import VARIABLE, InputPolicy
from model.data.input_storage import InputStorage
from model.data.shards import DataError, SampleError, ShardError
from model.training.run_file.config import DataConfig, StageConfig
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.stage_data.caption_cache import most_texts, stage_texts
from model.training.stage_data.samples import stage_data, unused_data
from tests.model.training.training_shards import clip, make_shards, write_photos, write_shard

pytestmark = pytest.mark.quick
STAGE = StageConfig(name="a", task="text_to_video", frames=9, frame_buckets=(1,), height=32, width=48, global_batch=1)


def opened(*folders, held_out=(), **keys):
    data = DataConfig(shards=tuple(map(str, folders)), validation=held_out)
    return stage_data(data, replace(STAGE, **keys), seed=0, size_multiple=8, held_out=held_out)


def epoch(data):
    return {sample.key: sample for sample in (data.dataset[step, 0] for step in range(len(data.selection)))}


def test_photos_of_every_kind_are_upright_and_in_srgb(tmp_path):
    upright = np.zeros((48, 32, 3), np.uint8)
    upright[:24] = (200, 0, 0)
    exif = Image.Exif()
    exif[0x0112] = 6
    for suffix in ("JPG", "png", "webp", "tiff"):
        Image.fromarray(np.rot90(upright)).save(tmp_path / f"turned.{suffix}", exif=exif)
    Image.fromarray(upright).convert("CMYK").save(tmp_path / "print.jpg")
    Image.fromarray(np.dstack([np.full_like(upright, (200, 0, 0)), upright[..., 0] // 200 * 255])).save(
        tmp_path / "alpha.png"
    )
    Image.fromarray(upright[..., 0].astype(np.uint16) * 257).save(tmp_path / "deep.png")
    samples = epoch(opened(tmp_path, aspect_buckets=True, uncaptioned="train"))
    assert len(samples) == 7
    for key, sample in samples.items():
        (frame,) = sample.frames.astype(int)
        assert frame.shape[0] > frame.shape[1], key
        assert np.abs(frame[4, 8] - ((200, 200, 200) if key == "deep_png" else (200, 0, 0))).max() < 12, key
        assert frame[-4, 8].max() < 12, key


def test_what_cannot_be_used_is_named(tmp_path):
    folder = write_photos(tmp_path / "photos [2024]", 3)
    (folder / "phone.HEIC").write_bytes(struct.pack(">I", 24) + b"ftypheic\0\0\0\0mif1heic")
    (folder / "empty.jpg").touch()
    (folder / "._photo.0.jpg").write_bytes(b"of macOS")
    (folder / "link.jpg").symlink_to("gone.jpg")
    (folder / "more").mkdir()
    (folder / "photo.0.txt").unlink()
    (folder / "photo.1.txt").write_text("a café\r\nat night", encoding="utf-16")
    (folder / os.fsdecode(b"caf\xe9.jpg")).write_bytes((folder / "photo.0.jpg").read_bytes())
    data = opened(folder)
    said = "\n".join(data.warnings)
    for words in ("(phone.HEIC): a HEIC photo", "(empty.jpg): not an image", "(link.jpg): a broken link", "(more)"):
        assert words in said
    assert "no caption for 1 photo (photo.0.jpg)" in said
    assert "the name is not UTF-8" in said
    assert data.summary.startswith("2 samples (left out: 1 has no caption)")
    assert epoch(data)["photo_1_jpg"].caption == "a café at night"

    for file in folder.glob("photo.*"):
        file.unlink()
    with pytest.raises(ShardError, match=r"no photo can be used.*convert it to JPEG"):
        opened(folder)


def test_a_truncated_photo_is_a_bad_sample_and_a_changed_one_stops_the_run(tmp_path):
    file = write_photos(tmp_path, 1, (320, 480)) / "photo.0.jpg"
    whole = opened(tmp_path)
    file.write_bytes(file.read_bytes()[:-2000])
    with pytest.raises(ShardError, match=r"photo\.0\.jpg was changed or deleted.*train update"):
        whole.dataset[0, 0]
    with pytest.raises(SampleError, match=r"photo\.0\.jpg.*truncated"):
        opened(tmp_path).dataset[0, 0]


def test_a_failed_read_leaves_out_no_photo(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError("the mount is down")

    write_photos(tmp_path, 2)
    monkeypatch.setattr(InputStorage, "read_range", fail)
    with pytest.raises(OSError, match="the mount is down"):
        opened(tmp_path)


@pytest.mark.parametrize("name", ["photo.0.jpg", "photo.0.txt"])
def test_under_the_service_no_link_leads_out_of_the_allowed_folders(tmp_path, monkeypatch, name):
    allowed, other = write_photos(tmp_path / "allowed", 2), write_photos(tmp_path / "other", 1)
    monkeypatch.setenv(VARIABLE, InputPolicy((str(allowed),)).dumps())
    assert len(opened(allowed).selection) == 2
    (allowed / name).unlink()
    (allowed / name).symlink_to(other / name)
    with pytest.raises(PermissionError, match="replace the link"):
        opened(allowed)


def test_photos_that_a_stage_leaves_out_are_reported(tmp_path):
    shards, photos = make_shards(tmp_path / "shards", 1, 2), write_photos(tmp_path / "photos", 2)
    assert opened(shards, photos).summary == "4 samples in shapes 9x32x48 (2), 1x32x48 (2)", "they need no motion score"
    assert opened(shards, photos, frame_buckets=(5,)).warnings == [
        "2 photos are left out; `frame_buckets: [5, 1]` trains on photos too",
        f"the run file names {photos}, but this stage takes no sample from it",
    ]
    with pytest.raises(DataError, match=r"frame_buckets: \[1\]"):
        opened(photos, frame_buckets=())


def test_data_that_no_stage_opens_is_reported():
    head = "{output: o, data: {shards: [a], images: [b]}, stages: [{name: s, task: text_to_video, %s}]}"
    assert unused_data(parse_config(head % "image_share: 0.1")) == []
    of_run, of_images = unused_data(parse_config(head % "data: {shards: [c]}"))
    assert of_run.startswith("no stage trains on a of")
    assert of_images.startswith("no stage trains on b of `data.images`")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("frame_buckets: [15]", "which is the longest"),
        ("frame_buckets: [0]", "from 1"),
        ("frame_buckets: [1]", "cannot learn from photos"),
        ("frame_buckets: [1], task: text_to_video, lora: {}", "all_layers"),
        ("frame_buckets: [4], task: orbit", "one length"),
        ("trigger_word: mine", "reads no text"),
        ("trigger_alone: true", "needs a `trigger_word`"),
    ],
)
def test_keys_that_would_do_nothing_are_refused(keys, message):
    with pytest.raises(ConfigError, match=message):
        parse_config(f"{{output: o, data: {{shards: [a]}}, stages: [{{name: s, {keys}}}]}}")


def test_the_texts_of_a_stage_are_exactly_those_that_its_samples_get(tmp_path):
    photos = write_photos(tmp_path / "photos", 3)
    (photos / "photo.0.txt").unlink()
    (photos / "photo.1.txt").write_text("a [trigger] cat")
    shard = write_shard(tmp_path / "0.tar", [clip(0, caption_long="never drawn"), clip(1, frames=3)])
    held_out = (str(write_shard(tmp_path / "1.tar", [clip(2, caption_temporal="Mine moves")])),)
    data = opened(shard, photos, held_out=held_out, trigger_word="mine", uncaptioned="train")
    trained = {data.dataset[step, 0].caption for step in range(40)}
    assert trained == {"mine", "a mine cat", "mine, a still square 2", "mine, square 0", "mine, moves 2.0"}
    texts = [text for _, text in stage_texts(data)]
    assert ("clip0002", "Mine moves") in stage_texts(data)
    assert set(texts) == trained | {"", "mine, square 2", "Mine moves"}
    assert len(texts) <= most_texts(data) <= 2 * len(texts)

    alone = opened(shard, photos, trigger_word="mine", trigger_alone=True)
    assert [sample.caption for sample in epoch(alone).values()] == ["mine"] * 4
    assert (list(stage_texts(alone)), most_texts(alone)) == ([("", ""), ("", "mine")], 2)

"""What a sample holds: frames, size and caption, of clips and images; and which clips give none."""

from fractions import Fraction
from pathlib import Path

import av
import cv2
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from model.data.buckets import Bucket, nearest_size, sizes
from model.data.dataset import ClipDataset, Source
from model.data.decode import CannotRead, pick_frames, read_clip
from model.data.decode import read_image as decode_image
from model.data.loader import load_batches
from model.data.order import BatchPlan, Streams
from model.data.selection import Wanted, select
from model.data.shards import DataError, SampleError
from model.data.table import SampleTable
from model.video_io import read_image, to_bytes
from tests.examples import examples
from tests.media import Shot, make_film
from tests.model.data.small_dataset import order_over, shard_of_samples, small_dataset
from tests.model.training.training_shards import clip, encode, moving_square, write_shard

pytestmark = pytest.mark.quick


def test_decoded_frames_are_those_at_the_chosen_times() -> None:
    pictures = np.stack([np.full((32, 48, 3), 10 * i, np.uint8) for i in range(20)])
    data = encode(pictures, rate=12)
    for seed in range(8):
        taken = read_clip(data, 5, (32, 48), rates_fps=(3, 6), choose=np.random.default_rng(seed), crop=None)
        numbers = (taken.pixels.mean((1, 2, 3)) / 10).round().astype(int)
        stride = numbers[1] - numbers[0]
        assert stride in (2, 3, 4)
        assert np.array_equal(np.diff(numbers), [stride] * 4)
        assert taken.fps == pytest.approx(12 / stride)


@examples(60)
@given(st.integers(2, 60), st.integers(2, 12), st.floats(5, 60), st.integers(0, 10**6))
def test_picked_frames_lie_in_the_clip_at_the_rate_that_is_reported(
    n: int, frames: int, rate: float, seed: int
) -> None:
    random = np.random.default_rng(seed)
    times = np.cumsum(random.uniform(0.7, 1.3, n)) / rate  # variable frame rate
    try:
        places, fps = pick_frames(times, frames, (3, 30), random)
    except CannotRead:
        return
    assert len(places) == frames
    assert 0 <= places.min() <= places.max() < n
    assert np.all(np.diff(places) >= 0)
    assert fps == pytest.approx((frames - 1) / (times[places[-1]] - times[places[0]]))


def test_a_clip_covers_the_size_and_keeps_its_shape() -> None:
    picture = np.zeros((64, 64, 3), np.uint8)
    picture[16:48, 16:48] = 255  # a square stays a square
    data = encode(np.stack([picture] * 4))
    taken = read_clip(data, 2, (32, 64), rates_fps=(1, 30), choose=np.random.default_rng(0), crop=None).pixels[0]
    bright = taken[..., 0] > 128
    assert bright.any(1).sum() == bright.any(0).sum() == 32


def test_buckets_keep_area_and_choose_the_nearest_aspect() -> None:
    found = sizes(576, 1024, 64, by_aspect=True)
    assert found[0] == (576, 1024)
    assert all(h % 64 == 0 and w % 64 == 0 and 0.8 < h * w / (576 * 1024) < 1.25 for h, w in found)
    portrait = nearest_size(np.array([1080, 1920]), np.array([1920, 1080]), found)
    assert found[portrait[0]][0] > found[portrait[0]][1]
    assert found[portrait[1]] == (576, 1024)
    with pytest.raises(ValueError, match="multiples of 64"):
        sizes(570, 1024, 64, by_aspect=False)


def test_captions_are_drawn_by_weight_and_fall_back_to_the_text(shards: Path, tmp_path: Path) -> None:
    dataset = small_dataset(shards, caption_weights={"spatial": 1.0, "temporal": 0.0})
    assert all(dataset[(s, 0)].caption.startswith("square") for s in range(6))
    both = small_dataset(shards)
    kinds = {both[(s, p)].caption.split()[0] for s in range(8) for p in range(4)}
    assert kinds == {"square", "moves"}
    key, media, meta, _ = clip(1)
    bare = {k: v for k, v in meta.items() if not k.startswith("caption")}
    write_shard(tmp_path / "0.tar", [(key, media, bare, "from the text file")])
    assert small_dataset(tmp_path)[(0, 0)].caption == "from the text file"


def test_a_short_and_a_long_caption_without_weights_come_in_equal_parts(tmp_path: Path) -> None:
    key, media, meta, text = clip(1)
    bare = {k: v for k, v in meta.items() if not k.startswith("caption")}
    write_shard(tmp_path / "0.tar", [(key, media, bare | {"caption_short": "short", "caption_long": "long"}, text)])
    drawn = [small_dataset(tmp_path)[(step, 0)].caption for step in range(20)]
    assert 5 <= drawn.count("long") <= 15
    assert set(drawn) == {"short", "long"}


def test_clips_that_are_too_short_fall_out_with_a_count(one: Path) -> None:
    write_shard(one.parent / "000001.tar", [clip(10, frames=3, size=(32, 48))])
    table = SampleTable.open([str(one.parent)])
    chosen = select(table, Wanted(8, (3, 30)))
    assert len(chosen.samples) == 3
    assert "1 is too short for the frames asked" in str(chosen)
    with pytest.raises(DataError, match=r"longest clip has 14 frames.*fewer frames"):
        select(table, Wanted(40, (3, 30)))


def test_missing_captions_and_labels_say_what_to_do(tmp_path: Path) -> None:
    key, media, meta, _ = clip(1)
    bare = {k: v for k, v in meta.items() if not k.startswith("caption")}
    write_shard(tmp_path / "0.tar", [(key, media, bare, "")])
    table = SampleTable.open([str(tmp_path)])
    with pytest.raises(DataError, match=r"1 has no caption.*turn captioning on"):
        select(table, Wanted(4, (3, 30), caption=True))
    with pytest.raises(DataError, match="1 is not labelled zooming"):
        select(table, Wanted(4, (3, 30), camera=("zooming",)))
    with pytest.raises(DataError, match="1 has no elevation_deg"):
        select(table, Wanted(4, (3, 30), elevation=True))


def test_an_undecodable_clip_stops_or_is_replaced_the_same_way_every_time(tmp_path: Path) -> None:
    samples = [clip(i, size=(32, 48)) for i in range(3)]
    samples[1] = (samples[1][0], b"not a video", *samples[1][2:])
    write_shard(tmp_path / "0.tar", samples)
    strict, lenient = small_dataset(tmp_path), small_dataset(tmp_path, replace_bad=True)
    with pytest.raises(SampleError, match=r"clip0001 of .*0\.tar: cannot be decoded"):
        [strict[(0, p)] for p in range(4)]
    for workers in (0, 1):
        with pytest.raises(SampleError, match=r"^sample clip0001 of .*0\.tar: cannot be decoded.*$"):
            list(load_batches(strict, first_step=0, last_step=1, micro_batch=1, workers=workers))
    found = [lenient[(s, p)] for s in range(3) for p in range(4)]
    assert all(s.key != "clip0001" for s in found)
    assert any("clip0001" in m for s in found for m in s.replaced)
    again = [small_dataset(tmp_path, replace_bad=True)[(s, p)] for s in range(3) for p in range(4)]
    assert [s.key for s in found] == [s.key for s in again]


def test_images_are_clips_of_one_frame(tmp_path: Path) -> None:
    import cv2

    picture = moving_square(0, 1)[0]
    data = cv2.imencode(".png", picture[..., ::-1])[1].tobytes()
    write_shard(tmp_path / "0.tar", [("a", data, {"width": 64, "height": 48}, "a square")], extension="png")
    table = SampleTable.open([str(tmp_path)])
    assert len(select(table, Wanted(1, (3, 30))).samples) == 1
    streams = Streams(0)
    plan = BatchPlan([order_over(np.arange(1), shard_of_samples(table), streams)], 1, streams)
    dataset = ClipDataset(
        [Source(Bucket(1, 48, 64, True), table)], plan, streams, rates_fps=(3.0, 30.0), random_crop=False,
        caption_weights={},
    )  # fmt: skip
    sample = dataset[(0, 0)]
    assert sample.frames is not None
    assert np.abs(sample.frames[0].astype(int) - picture).max() <= 2


def test_a_transparent_image_is_trained_on_as_it_is_sampled_from(tmp_path: Path) -> None:
    """White or noise hidden beneath transparent pixels must not become what the model learns."""
    pixels = np.full((48, 64, 4), 255, np.uint8)
    pixels[:, 32:, 3] = 0
    Image.fromarray(pixels, "RGBA").save(tmp_path / "a.png")
    trained = decode_image((tmp_path / "a.png").read_bytes(), (48, 64), crop=None).pixels
    assert trained[0, :, :30].min() > 250
    assert trained[0, :, 34:].max() < 5
    assert np.array_equal(trained, to_bytes(read_image(tmp_path / "a.png")))


@pytest.mark.parametrize("data", [b"", b"no image", b"\x89PNG\r\n\x1a\n" + bytes(40)], ids=["empty", "text", "damaged"])
def test_what_is_no_image_is_said_to_be_none(data: bytes) -> None:
    with pytest.raises(CannotRead, match="not an image that can be read"):
        decode_image(data, (48, 64), crop=None)


@pytest.mark.parametrize("flipped", [False, True])
@pytest.mark.parametrize(("rotation", "quarters"), [(0, 0), (90, -1), (180, 2), (270, 1)])
def test_clips_are_read_as_they_are_shown(tmp_path: Path, rotation: int, quarters: int, flipped: bool) -> None:
    """Mirrored and turned by the display matrix, square pixels: the size that the row and the bucket speak of."""
    path = tmp_path / "phone.mp4"
    make_film(
        path, [Shot("bikes.1", 12)], size=(96, 64), sar=Fraction(4, 3), rotation=rotation, flipped=flipped, crf=10
    )
    size = (64, 128) if rotation in (0, 180) else (128, 64)
    draws = np.random.default_rng(0)
    found = read_clip(path.read_bytes(), 1, size, rates_fps=(1, 30), choose=draws, crop=None)
    with av.open(str(path)) as container:
        stored = [cv2.resize(f.to_ndarray(format="rgb24"), (128, 64)) for f in container.decode(video=0)]
    shown = np.stack([np.rot90(each[::-1] if flipped else each, quarters) for each in stored]).astype(int)
    assert found.pixels.shape == (1, *size, 3)
    assert np.abs(shown - found.pixels).mean((1, 2, 3)).min() < 5
    assert np.abs(np.rot90(shown, 2, (1, 2)) - found.pixels).mean((1, 2, 3)).min() > 20, (
        "upside down is another picture"
    )

"""What it costs to feed a GPU, in CPU time on one thread.

    python -m tests.benchmarks.trainer.training_feed loader SHARDS       samples a second, beside webdataset with a peer
    python -m tests.benchmarks.trainer.training_feed images SHARDS       stage I's images a second, by `image_frames`
    python -m tests.benchmarks.trainer.training_feed process SHARDS      what the training process spends on a sample
    python -m tests.benchmarks.trainer.training_feed bf16 SHARDS VAE     the error of compute.frozen_precision: bf16

`loader`: each side reads every clip of the shards that is long enough, takes the same frames and scales them to cover
the size, as uint8. The peers, decord and torchcodec, are left out unless installed; each scales in its own decoder.
`images`: the first samples of a stage of 256x384, with their noise, as a decoding process makes them.
`process`: image-to-video at 25x576x1024 with the shapes of Stable Diffusion's latents. A copy into memory that is
reused stands in for the GPU driver's staging copy. Converting to float is left out, as the GPU does it.
"""

import io
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from types import SimpleNamespace
from unittest.mock import patch

import av
import numpy as np
import torch
import webdataset

from model.data.decode import pick_frames
from model.data.latents import posterior
from model.data.loader import load_batches
from model.data.order import Purpose
from model.data.sample import signed
from model.data.shards import member_of
from model.data.transfer import SharedSlots
from model.families.svd.encode import Encoder
from model.families.svd.starting_point import _autoencoder
from model.training.run_file.config import DataConfig, ModelConfig, StageConfig
from model.training.run_file.presets import preset
from model.training.stage_data.samples import StageData, stage_data
from model.training.step.encoding import frozen
from model.training.validation import psnr
from tests.benchmarks.harness import new_parser, print_table

SHAPES = ((14, 320, 576), (25, 576, 1024))


def opened(shards: str, frames: int, height: int, width: int) -> tuple[StageConfig, StageData]:
    stage = StageConfig(name="feed", frames=frames, height=height, width=width, global_batch=1, crop="center")
    return stage, stage_data(DataConfig(shards=(shards,)), stage, seed=0, size_multiple=8)


def with_decord(video: bytes, wanted: list[int], height: int, width: int) -> np.ndarray:
    reader = import_module("decord").VideoReader(io.BytesIO(video), width=width, height=height, num_threads=1)
    return reader.get_batch(wanted).asnumpy()


def with_torchcodec(video: bytes, wanted: list[int], height: int, width: int) -> np.ndarray:
    resize = import_module("torchcodec.transforms").Resize((height, width))
    options = {"dimension_order": "NHWC", "num_ffmpeg_threads": 1, "transforms": [resize]}
    return import_module("torchcodec.decoders").VideoDecoder(video, **options).get_frames_at(wanted).data.numpy()


def peers() -> Iterator[tuple[str, Callable[..., np.ndarray]]]:
    for name, read in (("decord", with_decord), ("torchcodec", with_torchcodec)):
        with suppress(ImportError, OSError):  # the second: installed, but built for another torch
            yield f"webdataset with {name} {import_module(name).__version__}", read


def loader_rows(shards: str, clips: int) -> Iterator[list[str]]:
    """The sides take turns clip by clip, so that a busy machine slows them alike."""
    readers = dict(peers())
    for frames, height, width in SHAPES:
        stage, data = opened(shards, frames, height, width)
        numbers = {data.table.row(number)["key"]: number for number in data.selection.samples[:clips].tolist()}
        spent = dict.fromkeys(["Clipmill", *readers], 0.0)
        stream = iter(webdataset.WebDataset(list(data.table.urls), shardshuffle=False))
        for key, number in numbers.items():
            row = data.table.row(number)
            began = time.process_time()
            sample = data.dataset.read(data.dataset.sources[0], number, number)
            spent["Clipmill"] += time.process_time() - began
            with av.open(io.BytesIO(member_of(sample.shard, row, "media"))) as container:
                times_s = sorted(float(p.pts * p.time_base) for p in container.demux(video=0) if p.pts is not None)
            wanted, _ = pick_frames(np.array(times_s), frames, stage.fps, data.streams.draws(Purpose.FRAMES, number))
            scale = max(height / row["height"], width / row["width"])
            covering = max(height, round(row["height"] * scale)), max(width, round(row["width"] * scale))
            top, left = (covering[0] - height) // 2, (covering[1] - width) // 2
            began = time.process_time()
            video = next(each for each in stream if each["__key__"] == key)["mp4"]
            reading_s = time.process_time() - began
            for name, read in readers.items():
                began = time.process_time()
                taken = read(video, wanted.tolist(), *covering)[:, top : top + height, left : left + width]
                assert np.ascontiguousarray(taken).shape == sample.frames.shape
                spent[name] += reading_s + time.process_time() - began
        for name, seconds in spent.items():
            rate, ratio = len(numbers) / seconds, seconds / spent["Clipmill"]
            yield [f"{frames}x{height}x{width}", name, len(numbers), f"{rate:.2f}", f"{ratio:.2f}"]


def shapes_only(stage: StageConfig, data: StageData) -> Encoder:
    """An encoder that knows the shapes of Stable Diffusion's latents, and has no network."""
    shapes = SimpleNamespace(autoencoder=SimpleNamespace(channels=4, factor=8), image_encoder=None, text_encoder=None)
    shapes.description = SimpleNamespace(motion=None)
    return Encoder(shapes, stage, data.streams, torch.device("cpu"))


def image_rows(shards: str, images: int) -> Iterator[list[object]]:
    for frames, count in (("any", max(1, images // 8)), ("near_keyframes", images)):
        stage = replace(preset("image-finetune"), image_frames=frames, uncaptioned="train", global_batch=count)
        data = stage_data(DataConfig(shards=(shards,)), stage, seed=0, size_multiple=8)
        encoder, taken, began = shapes_only(stage, data), set(), time.process_time()
        for place in range(count):
            sample = data.dataset[0, place]
            encoder.arrays(sample)
            taken.add((sample.key, sample.first_s))
        yield [frames, count, len(taken), f"{count / (time.process_time() - began):.1f}"]


def process_ms(shards: str, samples: int) -> float:
    """CPU time of this process, with its threads, for a sample from the second turn of the shared memory on."""
    stage, data = opened(shards, *SHAPES[-1])
    encoder = shapes_only(stage, data)
    staging = np.ones(encoder.most_bytes(data.dataset.sources[0].bucket), np.uint8)

    def take(slots: SharedSlots, stored: dict) -> dict:
        for view in map(slots._view, stored.values()):
            staging[: view.nbytes] = view.reshape(-1).view(np.uint8)
        return {}

    warm = 3
    options = {"micro_batch": 1, "workers": 1, "prefetch": 1, "preparation": encoder}
    with patch.object(SharedSlots, "take", take):
        batches = load_batches(data.dataset, first_step=0, last_step=warm + samples + 1, **options)
        clock = [time.process_time() for _ in batches]
    return 1000 * (clock[warm + samples - 1] - clock[warm - 1]) / samples


def bf16_rows(shards: str, vae: str, clips: int, size: int) -> Iterator[list[str]]:
    autoencoder, cpu = _autoencoder(ModelConfig(autoencoder=vae)), torch.device("cpu")
    _, data = opened(shards, 1, size, size)
    read = (data.dataset.read(data.dataset.sources[0], each, each) for each in data.selection.samples[:clips].tolist())
    frames = signed(torch.from_numpy(np.concatenate([sample.frames for sample in read])))
    means = {}
    for precision in ("fp32", "bf16"):
        with frozen(cpu, precision):
            means[precision], _ = posterior(autoencoder, frames, chunk=1)
        error = (means[precision] - means["fp32"]).norm() / means["fp32"].norm()
        yield [precision, f"{error:.2%}", f"{psnr(autoencoder.decode(means[precision]), frames):.2f}"]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=["loader", "images", "process", "bf16"])
    parser.add_argument("shards")
    parser.add_argument("vae", nargs="?", default="haar")
    parser.add_argument("--clips", type=int, default=24)
    parser.add_argument("--images", type=int, default=320)
    parser.add_argument("--size", type=int, default=128, help="of the frames of bf16")
    options = parser.parse_args()
    torch.set_num_threads(1)
    if options.what == "loader":
        header = ["shape", "loader", "clips", "samples a CPU second", "CPU time, of Clipmill's"]
        print_table(header, loader_rows(options.shards, options.clips))
    elif options.what == "images":
        header = ["image_frames", "images", "different frames", "images a CPU second"]
        print_table(header, image_rows(options.shards, options.images))
    elif options.what == "process":
        print(f"{process_ms(options.shards, options.clips):.1f} ms a sample in the training process")
    else:
        rows = bf16_rows(options.shards, options.vae, options.clips, options.size)
        print_table(["precision", "error of the latents", "PSNR of the reconstruction, dB"], rows)


if __name__ == "__main__":
    main()

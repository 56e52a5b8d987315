"""The model's checks of `clipmill doctor`. Each takes a device and the test video, and returns numbers to compare."""

import json
from pathlib import Path

import numpy as np

from curation.storage.tars import TarWriter
from model.tasks import ImageToVideo, VideoModel
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.video_io import film_frames, probe_film

_FRAMES, _SIDE_PX = 3, 32


def sampling(device: str, video: Path) -> np.ndarray:
    """Frames that a tiny random model with SVD's kinds of layers samples."""
    model = VideoModel.load(_model(video.parent), device=device)
    model.unet.prepare_for_sampling()
    (image,) = film_frames(video, size=(_SIDE_PX, _SIDE_PX), max_frames=1)
    return ImageToVideo(model)(image[None], options=model.options(steps=2)).numpy()


def training(device: str, video: Path) -> np.ndarray:
    """Loss and gradient norm of two steps in bf16 under FSDP2; the second is resumed from a checkpoint."""
    folder, probed = video.parent, probe_film(video)
    facts = json.dumps({"frames": probed.frames, "rate_fps": probed.fps, "motion_coarse": 0.5})
    with open(folder / "shard.tar", "wb") as file, TarWriter(file) as shard:
        shard.add("clip.mp4", video.read_bytes())
        shard.add("clip.json", facts.encode())
    stage = {"name": "check", "frames": _FRAMES, "height": _SIDE_PX, "width": _SIDE_PX, "global_batch": 1}
    stage["trainable"] = r"(conv_in|mid_block\.attentions)\..*"  # the whole backward pass, but a small checkpoint
    output = folder / f"run-{device}"
    for steps in (1, 2):
        config = {
            "output": str(output),
            "data": {"shards": [str(folder / "shard.tar")], "workers": 0},
            "model": {"start": str(_model(folder))},
            "saving": {"validate_every": 2, "validation_clips": 1, "validation_steps": 1},
            "stages": [stage | {"steps": steps}],
        }
        run(parse_config(json.dumps(config)), cpu=device == "cpu")
    lines = map(json.loads, (output / "01-check" / "metrics.jsonl").read_text().splitlines())
    return np.array([[line["loss"], line["grad_norm"]] for line in lines])


def _model(folder: Path) -> Path:
    path = folder / "model"
    if not path.exists():
        tiny_random_model("image_to_video", autoencoder="kl", frames=_FRAMES).save(path)
    return path

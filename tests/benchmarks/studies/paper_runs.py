"""The training runs of `paper_network`: a narrow network with the paper's blocks, and the tasks that start from it."""

import json
from pathlib import Path

import torch

from model.conditioning.haar import HaarAutoencoder
from model.conditioning.image import OpenClipImageEncoder
from model.conditioning.text import OpenClipTextEncoder
from model.network.unet import UNetConfig, VideoUNet
from model.tasks.description import ModelDescription
from model.tasks.video_model import VideoModel
from model.training._checks import stage_folder
from model.training.run import run
from model.training.run_file.config_file import parse_config
from tests.benchmarks.studies.rendered_clips import VIEWS, camera_clip, orbit_clip, shard_of, world_clip

SIDE_PX, FPS = 16, 4
NETWORK = UNetConfig.tiny(
    in_channels=12, out_channels=12, block_out_channels=(32, 32), num_attention_heads=(2, 2), norm_groups=4
)
# Random and frozen. The text tower's last layer is skipped, so each of a prompt's tokens knows only its own word.
CLIP_CONFIG = {
    "embed_dim": 32,
    "vision_cfg": {"image_size": SIDE_PX, "layers": 1, "width": 32, "head_width": 16, "patch_size": 4},
    "text_cfg": {"context_length": 8, "vocab_size": 49408, "width": 32, "heads": 2, "layers": 1},
}
EVERY_STAGE = {"tiny": True, "height": SIDE_PX, "width": SIDE_PX, "fps": [FPS, FPS], "global_batch": 8}
EVERY_STAGE |= {"optimizer": "muon", "beta2": 0.99, "schedule": "linear", "learning_rate": 0.01, "p_std": 1.3}
LORA = {"steps": 150, "p_mean": 4.0, "lora": {"rank": 16, "alpha": 64}}
STAGES = {
    "image-finetune": {"steps": 800, "global_batch": 16, "p_mean": 2.7, "learning_rate": 0.008},
    "video-320": {"steps": 3000, "p_mean": 2.5, "p_std": 1.5, "learning_rate": 0.006},
    "image-to-video-320": {"steps": 1800, "p_mean": 2.8, "learning_rate": 0.008},
    "camera-horizontal": LORA,
    "camera-zooming": LORA,
    "interpolation": {"steps": 400, "p_mean": 1.8},
    "multi-view": {"steps": 120, "global_batch": 4, "frames": VIEWS, "p_mean": 4.0},
}
"""What each of the trainer's presets gets besides `EVERY_STAGE`."""
ORBITS = 128


class Runs:
    """Trains on demand, and returns the folders of stages. `steps` replaces the length of every stage."""

    def __init__(self, work, clips, steps):
        work.mkdir(parents=True, exist_ok=True)
        self._work, self._steps = work, {"steps": steps} if steps else {}
        self._world = shard_of(work / "world.tar", world_clip, clips)
        cameras = shard_of(work / "cameras.tar", camera_clip, clips)
        self._own_data = dict.fromkeys(("image-to-video-320", "camera-horizontal", "camera-zooming"), cameras)
        self._own_data["multi-view"] = shard_of(work / "orbits.tar", orbit_clip, ORBITS)

    def train(self, preset, start, seed):
        stage = {"preset": preset} | EVERY_STAGE | STAGES[preset] | self._steps
        compute = {"precision": "fp32", "checkpointing": "none", "exact": False, "encode_chunk": 64}
        settings = {
            "output": str(self._work / f"seed-{seed}" / f"{preset}-from-{start.name}"),
            "seed": seed,
            "data": self._own_data.get(preset, self._world) | {"workers": 0},
            "model": {"start": str(start / "model"), "autoencoder": "haar-1x4-strong"},
            "compute": compute | {"micro_batch": stage["global_batch"]},
            "saving": {"log_every": 100, "validate_every": 0, "keep": 1},
            "stages": [stage],
        }
        config = parse_config(json.dumps(settings))
        run(config)
        return Path(stage_folder(config, 1))

    def untrained(self):
        folder = self._work / "random"
        if not (folder / "model").exists():
            untrained_model().save(folder / "model")
        return folder

    def images(self):
        return self.train("image-finetune", self.untrained(), seed=0)

    def videos(self):
        return self.train("video-320", self.images(), seed=0)

    def image_to_video(self):
        return self.train("image-to-video-320", self.videos(), seed=0)


def untrained_model():
    from open_clip import CLIP

    torch.manual_seed(0)
    clip = CLIP(**CLIP_CONFIG)
    return VideoModel(
        description=ModelDescription("text_to_video", 4, steps=12, sigma_min=3.0, guider="constant"),
        unet=VideoUNet(NETWORK),
        autoencoder=HaarAutoencoder(1),
        text_encoder=OpenClipTextEncoder(clip, CLIP_CONFIG),
        image_encoder=OpenClipImageEncoder(clip.visual, config=CLIP_CONFIG),
    )

"""Train a robot's world model: from a frame and the action taken, it predicts the next frame.

    VIDEOS=FOLDER PYTHONPATH=docs/examples python docs/examples/world_model.py DATASET/shards/default runs/world-model

FOLDER is the job's input. Beside each video there is a CSV file of the same name, with the columns time_s, dx and dy.
Run the command again to resume, or start it with torchrun for several GPUs.
"""

import functools
import os
import sys
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn

import clipmill

ACTIONS, CHANNELS = ("dx", "dy"), 32
MOVING_WEIGHT = 10.0  # how much more a pixel counts for each unit by which it changes


@functools.lru_cache(maxsize=4096)
def action_log(video: str) -> np.ndarray:
    return np.genfromtxt(Path(os.environ["VIDEOS"], video).with_suffix(".csv"), delimiter=",", names=True)


def actions_of(sample: clipmill.TrainingSample) -> Tensor:
    """The action at each frame, (T, 2). The frames' times are those of the source, however the clip was cut."""
    log = action_log(sample.meta["source_uri"])
    columns = [np.interp(sample.source_times_s, log["time_s"], log[name]) for name in ACTIONS]
    return torch.tensor(np.stack(columns, axis=1), dtype=torch.float32)


class Block(nn.Module):
    """A residual convolution whose channels the action scales."""

    def __init__(self) -> None:
        super().__init__()
        self.convolution = nn.Conv2d(CHANNELS, CHANNELS, 3, padding=1)
        self.scale = nn.Linear(len(ACTIONS), CHANNELS)
        self.dropout = nn.Dropout(0.05)

    def forward(self, features: Tensor, action: Tensor) -> Tensor:
        change = self.convolution(nn.functional.silu(features)) * self.scale(action)[:, :, None, None]
        return features + self.dropout(change)


class Predictor(nn.Module):
    """Frames (N, 3, H, W) and their actions (N, 2) give the frames after them."""

    def __init__(self) -> None:
        super().__init__()
        self.first = nn.Conv2d(3, CHANNELS, 3, padding=1)
        self.blocks = nn.ModuleList(Block() for _ in range(3))  # the trainer shards and recomputes these
        self.last = nn.Conv2d(CHANNELS, 3, 3, padding=1)

    def forward(self, frames: Tensor, actions: Tensor) -> Tensor:
        dtype = self.first.weight.dtype  # bfloat16, unless the run file says fp32
        features = self.first(frames.to(dtype))
        for block in self.blocks:
            features = block(features, action=actions.to(dtype))
        return frames + self.last(features)


class WorldModel(clipmill.Family):
    """All that the trainer needs to know of the model."""

    @classmethod
    def build(cls, stage) -> nn.Module:
        return Predictor()

    def losses(self, batch: clipmill.Batch) -> Tensor:
        """The error of each sample, weighted by motion, and without its masked pixels."""
        actions = torch.stack([actions_of(sample) for sample in batch.samples]).to(batch.frames.device)
        before, after = batch.frames[:, :-1], batch.frames[:, 1:]
        predicted = self.network(before.flatten(0, 1), actions[:, :-1].flatten(0, 1)).view_as(after)
        weight = (1 + MOVING_WEIGHT * (after - before).abs()) * ~batch.mask[:, 1:, None]
        return (weight * (predicted - after) ** 2).flatten(1).mean(1)

    def sample(self, stage, sample, config, device) -> Tensor:
        """The validation video: the first frame, rolled out with the recorded actions."""
        frames = [torch.from_numpy(sample.frames[:1]).to(device).permute(0, 3, 1, 2) / 127.5 - 1]
        for action in actions_of(sample)[:-1].to(device):
            frames.append(self.network(frames[-1], action[None]).clamp(-1, 1))
        return torch.cat(frames).cpu()


def run_file(shards: str, output: str, steps: int = 1000) -> dict:
    stage = {"name": "predict", "frames": 4, "height": 32, "width": 48, "fps": [6, 12], "steps": steps}
    stage |= {"global_batch": 4, "learning_rate": 1e-3, "warmup_steps": 10, "ema_decay": 0.99}
    return {
        "output": output,
        "data": {"shards": [shards]},
        "model": {"family": "world_model:WorldModel"},
        "compute": {"precision": "bf16" if torch.cuda.is_available() else "fp32"},
        "saving": {"validate_every": 100},
        "stages": [stage],
    }


if __name__ == "__main__":
    print(clipmill.train(run_file(*sys.argv[1:3])))

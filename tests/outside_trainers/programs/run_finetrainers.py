"""Takes the place of finetrainers' `train.py`, which its package lacks: ACTION MODEL EXPORT."""

import os
import sys
from unittest.mock import Mock

import samples
import tiny_wan

# The package of 0.2.0 lacks these patches of diffusers' models, and cannot be imported. None concerns the data.
MISSING = (
    "dependencies.diffusers",
    "dependencies.diffusers.control",
    "dependencies.diffusers.peft",
    "models.ltx_video",
)
sys.modules.update({f"finetrainers.patches.{name}": Mock() for name in MISSING})

# ruff: noqa: E402
from finetrainers import BaseArgs, SFTTrainer, utils
from finetrainers.models.wan import WanModelSpecification
from finetrainers.trainer.sft_trainer.config import SFTLowRankConfig

SETTINGS = {
    "pretrained_model_name_or_path": tiny_wan.FOLDER,
    "parallel_backend": "accelerate",
    "training_type": "lora",
    "rank": 2,
    "target_modules": "blocks.*to_(q|v)",
    "train_steps": 2,
    "checkpointing_steps": 2,
    "lr_warmup_steps": 0,
    "batch_size": 1,
    "output_dir": "output",
    "report_to": "none",
    "text_encoder_dtype": "fp32",
    "transformer_dtype": "fp32",
    "vae_dtype": "fp32",
}


def parse(model, export):
    settings = SETTINGS | {"model_name": model.replace("-", "_"), "dataset_config": f"{export}/dataset.json"}
    sys.argv[1:] = [f"--{name}={value}" for name, value in settings.items()]
    flags = BaseArgs()
    flags.register_args(SFTLowRankConfig())
    return flags.parse_args()


def read(flags):
    trainer = SFTTrainer(flags, None)
    trainer._prepare_dataset()
    for wrapper in trainer.dataset.datasets:
        wrapper.dataset.infinite = False  # one epoch
    for batch in trainer.dataloader:
        samples.record(samples.describe_tensor(batch["video"][0]), batch["caption"][0])


def train(flags):
    tiny_wan.save()
    utils.get_memory_statistics = dict  # it fails without a GPU
    types = {name: getattr(flags, name) for name in SETTINGS if name.endswith("_dtype")}
    SFTTrainer(flags, WanModelSpecification(tiny_wan.FOLDER, **types)).run()


if __name__ == "__main__":
    os.environ["WORLD_SIZE"] = "1"  # or else it counts the GPUs
    action, model, export = sys.argv[1:]
    {"read": read, "train": train}[action](parse(model, export))

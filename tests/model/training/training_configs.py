"""Small runs of the trainer, written as a person writes them: one process, the tiny network, two steps."""

from dataclasses import replace
from pathlib import Path

from model.training.run_file.config import ModelConfig, TrainConfig
from model.training.run_file.config_file import parse_config, render

HEAD = """
output: {output}
data: {{shards: [{shards}], workers: 0}}
model: {{size: tiny, autoencoder: haar, image_encoder: untrained, text_encoder: untrained}}
compute: {{precision: fp32, checkpointing: none}}
saving: {{every: {every}, validate_every: {validate}, validation_clips: 1, validation_steps: 2, log_every: 1}}
stages:
"""
SMALL = "height: 32, width: 32, global_batch: 2, warmup_steps: 1, steps: 2"
FEW = r"trainable: conv_out\..*"
"""For a stage whose weights are not what a test is about: writing a checkpoint of all takes longer than two steps."""

EVERY_KIND = r"trainable: (conv_in|conv_out|add_embedding|.*(conv1|norm1|to_q|time_mixer))\..*"
"""For one whose weights are compared: some of every kind of layer, all over the network."""


def small_run(output: Path, shards: Path, *stages: str, every: int = 100, validate: int = 0) -> TrainConfig:
    """Stages such as "preset: video-320, steps: 3", each as small as SMALL where it does not say otherwise."""
    text = HEAD.format(output=output, shards=shards, every=every, validate=validate)
    for stage in stages:
        own = {each.partition(":")[0] for each in stage.split(", ")}
        small = ", ".join(each for each in SMALL.split(", ") if each.partition(":")[0] not in own)
        text += f"  - {{tiny: true, {small}, {stage}}}\n"
    config = parse_config(text)
    if all(stage.task != "text_to_video" for stage in config.stages):  # its table of tokens is larger than the network
        return replace(config, model=replace(config.model, text_encoder=ModelConfig.text_encoder))
    return config


def written(folder: Path, config: TrainConfig) -> str:
    """The path of a file that holds the configuration, for the command."""
    path = folder / "written.yaml"
    path.write_text(render(config))
    return str(path)

"""Sizes that no hardware can train. Building or estimating such a stage would itself take minutes, or all memory.

The limits are far beyond the paper's sizes. Below them, a stage's estimate decides.
"""

from collections.abc import Iterator

from model.training.run_file.config import TrainConfig, data_of

_FRAME_PIXELS = 1 << 25  # 7680x4320 is below
_CLIP_PIXELS = 1 << 30  # 12 GiB in float32, before the network has computed anything
_SAMPLES = 1 << 20  # each rank lists those of a step
_CHANNELS = 8192  # SVD has 1,280
_CORES = 1024  # of one rank


def impossible_size(config: TrainConfig) -> str | None:
    """Return a sentence about the first key that is too large, if there is one."""
    for key, value, most in _sizes(config):
        if value > most:
            return f"{key}: {value:,} cannot fit any machine; at most {most:,}"
    return None


def _sizes(config: TrainConfig) -> Iterator[tuple[str, int, int]]:
    """Yield each key with its value and its limit."""
    yield "model.channels", max(config.model.channels or [0]), _CHANNELS
    yield "compute.threads", config.compute.threads, _CORES
    for stage in config.stages:
        at = f"stages.{stage.name}"
        yield f"{at}.height x width", stage.height * stage.width, _FRAME_PIXELS
        yield f"{at}.frames x height x width", stage.frames * stage.height * stage.width, _CLIP_PIXELS
        yield f"{at}.global_batch", stage.global_batch, _SAMPLES
        yield f"{at}: data.workers", data_of(config.data, stage).workers, _CORES
        if stage.lora is not None:
            yield f"{at}.lora.rank", stage.lora.rank, _CHANNELS

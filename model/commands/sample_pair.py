"""The service's samples: a video of each chosen step of a stage, and one of the model that it started from, alike.

    python -m model.commands.sample_pair FOLDER CPUS GPUS

The driver asks Ray for a placement group, because running jobs make room for those. Only the worker loads PyTorch.
"""

from __future__ import annotations

import sys
import time
import traceback
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from curation.cluster.connection import cluster
from curation.runs.files import IMAGE, NO_START, PROGRESS, START, TRAINED, SampleOrder, step_folder, step_video
from curation.storage.storage import Storage

if TYPE_CHECKING:
    from model.families.wan.sampler import WanSampler
    from model.training.run_file.config import StageConfig

_BETWEEN_REPORTS_S = 10.0


def write_pair(folder: str) -> str | None:
    """Write the videos of the order in this folder. Return why the trained model has made none, if so."""
    from model.training.launch.failures import OWN_ERRORS

    try:
        _write_pair(Path(folder), SampleOrder.read(Storage(folder)))
    except (*OWN_ERRORS, ValueError, OSError) as error:
        traceback.print_exc()
        return _with_place(error, " ".join(str(error).split()))
    return None


def _with_place(error: BaseException, message: str) -> str:
    return ": ".join([*getattr(error, "__notes__", ()), message])


def _write_pair(folder: Path, order: SampleOrder) -> None:
    from torch.nn.modules.module import register_module_forward_hook

    from model.errors import SamplingError
    from model.training._checks import stage_folder
    from model.training.run_file.config_file import load_config
    from model.training.run_file.untrusted import check_model_files
    from model.training.tools.trained_models import starting_model

    config = load_config(f"{order.output}/config.yaml")
    check_model_files(config)
    stage, trained = config.stages[order.stage - 1], Path(str(stage_folder(config, order.stage)))
    with closing(_Videos(folder, order, stage)) as videos, register_module_forward_hook(videos.report):
        if not order.steps:
            videos.write(trained, TRAINED)
        for step in order.steps:
            try:
                videos.write(_weights_of(trained, step, stage.steps), step_video(step))
            except Exception as error:
                error.add_note(f"while sampling step {step}")
                raise

        start = starting_model(config, order.stage)
        if start == "random":
            (folder / NO_START).write_text("This stage began with random weights.")
            return
        try:
            videos.write(Path(start), START)
        except (SamplingError, ValueError) as error:  # it may be an image model, or have another task
            (folder / NO_START).write_text(f"The starting model cannot make this video: {error}", "utf-8")


class _Videos:
    """Writes the videos of an order. Wan is loaded once for all LoRAs of a stage and for the model without them."""

    def __init__(self, folder: Path, order: SampleOrder, stage: StageConfig) -> None:
        self._folder, self._order, self._stage = folder, order, stage
        self._wan: WanSampler | None = None
        self._begun, self._reported_at = 0, 0.0

    def write(self, weights: Path, name: str) -> None:
        from model._device import default_device
        from model.api import sample
        from model.families.wan.directory import is_wan
        from model.families.wan.sampler import WanSampler
        from model.training.tools.trained_models import trained_with_loras
        from model.video_io import write_video

        order, stage, device = self._order, self._stage, default_device()
        image = self._folder / IMAGE if (self._folder / IMAGE).exists() else None
        frames, size = stage.frames, (stage.width, stage.height)
        self._begun, self._reported_at = self._begun + 1, 0.0
        self.report()
        if stage.lora is None:  # each step is a model of its own
            self.close()
        with trained_with_loras(weights) as found:
            if not is_wan(found.model):
                sample(
                    found.model, order.prompt, image=image, output=self._folder / name, frames=frames, size=size,
                    lora=[path for path, _ in found.loras], seed=order.seed,
                    offload=device.type == "cuda",  # the card that has trained a LoRA need not hold all parts at once
                )  # fmt: skip
                return
            self._wan = self._wan or WanSampler(found.model, (), device, frames=frames, size=size)
            self._wan.loras = found.loras
            write_video(self._wan(order.prompt or "", image, order.seed), self._folder / name, fps=sum(stage.fps) / 2)

    def report(self, *_: object) -> None:
        """Tell the service that the work makes progress."""
        if time.monotonic() - self._reported_at >= _BETWEEN_REPORTS_S:
            self._reported_at = time.monotonic()
            with suppress(OSError):  # the videos say so if the disk is full
                (self._folder / PROGRESS).write_text(f"video {self._begun} of {max(1, len(self._order.steps)) + 1}")

    def close(self) -> None:
        if self._wan is not None:
            self._wan.close()
        self._wan = None


def _weights_of(stage: Path, step: int, last_step: int) -> Path:
    """Prefer what is ready to use: a checkpoint has to be exported first. Raises FileNotFoundError."""
    from model.training.checkpoints.manifest import path_of
    from model.training.checkpoints.model_files import KEPT_MODEL
    from model.training.checkpoints.results import UNFINISHED

    if step == last_step and not (stage / UNFINISHED).exists():
        return stage
    for weights in (stage / step_folder(step), stage / f"{KEPT_MODEL}{step:08d}", path_of(stage / "checkpoints", step)):
        if weights.is_dir():
            return weights
    raise FileNotFoundError("the run no longer keeps it; choose a newer step")


def main(folder: str, cpus: float, gpus: float) -> None:
    with cluster("auto"):
        import ray
        from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

        group = ray.util.placement_group([{"CPU": cpus, "GPU": gpus}])
        task = ray.remote(write_pair).options(
            num_cpus=cpus, num_gpus=gpus, max_retries=0, scheduling_strategy=PlacementGroupSchedulingStrategy(group)
        )
        try:
            refusal = ray.get(task.remote(folder))
        except ray.exceptions.RayError as error:  # such as a worker that is out of memory
            print(error, file=sys.stderr)
            cause = getattr(error, "cause", error)
            refusal = _with_place(cause, str(cause).strip().partition("\n")[0])
    if refusal is not None:
        sys.exit(f"Error: {refusal}")


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), float(sys.argv[3]))

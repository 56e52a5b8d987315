"""The service's samples: a video of each chosen step of a stage, and one of the model that it started from, alike.

    python -m model.commands.sample_pair FOLDER CPUS GPUS

The driver asks Ray for a placement group, because running jobs make room for those. Only the worker loads PyTorch.
"""

import sys
import traceback
from functools import partial
from pathlib import Path

from curation.cluster.connection import cluster
from curation.runs.files import step_folder
from curation.runs.sample_files import IMAGE, NO_START, START, TRAINED, SampleOrder, step_video
from curation.storage.storage import Storage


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
    import torch

    from model._device import default_device
    from model.api import sample
    from model.errors import SamplingError
    from model.training.run import stage_folder
    from model.training.run_file.config_file import load_config
    from model.training.run_file.untrusted import check_model_files
    from model.training.tools.trained_models import starting_model

    config = load_config(f"{order.output}/config.yaml")
    check_model_files(config)
    stage = config.stages[order.stage - 1]
    is_on_gpu = default_device().type == "cuda"
    sample_of = partial(
        sample,
        prompt=order.prompt,
        image=folder / IMAGE if (folder / IMAGE).exists() else None,
        frames=stage.frames,
        size=(stage.width, stage.height),
        seed=order.seed,
        dtype=torch.bfloat16 if is_on_gpu else torch.float32,
        offload=is_on_gpu,  # the card that has trained a LoRA need not hold the text encoder beside the network
    )
    trained = Path(str(stage_folder(config, order.stage)))
    if not order.steps:
        sample_of(trained, output=folder / TRAINED)
    for step in order.steps:
        try:
            sample_of(_weights_of(trained, step, stage.steps), output=folder / step_video(step))
        except Exception as error:
            error.add_note(f"while sampling step {step}")
            raise

    start = starting_model(config, order.stage)
    if start == "random":
        (folder / NO_START).write_text("This stage began with random weights.")
        return
    try:
        sample_of(start, output=folder / START)
    except (SamplingError, ValueError) as error:  # it may be an image model, or have another task
        (folder / NO_START).write_text(f"The starting model cannot make this video: {error}", "utf-8")


def _weights_of(stage: Path, step: int, last_step: int) -> Path:
    """Prefer what is ready to use: a checkpoint has to be exported first. Raises FileNotFoundError."""
    from model.training.checkpoints.manifest import path_of
    from model.training.checkpoints.results import UNFINISHED

    if step == last_step and not (stage / UNFINISHED).exists():
        return stage
    for weights in (stage / step_folder(step), path_of(stage / "checkpoints", step)):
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

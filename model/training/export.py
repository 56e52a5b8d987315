"""What training leaves behind: a model or a LoRA of the averaged weights, in the format of its family."""

from __future__ import annotations

import json
import logging
import tempfile
from contextlib import nullcontext
from functools import partial
from pathlib import Path, PurePath

import torch
from safetensors import SafetensorError

from curation.plural import plural
from curation.runs.files import STEPS, saved_steps, step_folder
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from curation.version import __version__
from model.data.faults import is_passing
from model.data.origins import dataset_in_path
from model.data.photos import is_photo_folder
from model.data.shards import folder_of
from model.errors import CheckpointError
from model.permissions import follow_umask
from model.training._groups import on_first_rank
from model.training._output import Folder, file_sizes, remove_empty_folders, remove_files
from model.training.checkpoints.checkpoint import publish, scratch_for
from model.training.checkpoints.manifest import CheckpointProblem, Manifest, PassingCheckpointProblem, parse_manifest
from model.training.checkpoints.results import LORA, MODEL, kind_of, record_result
from model.training.run_file.config import data_of
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import EARLIER_VERSIONS, VERSIONS
from model.training.step.ema import whole

log = logging.getLogger("clipmill.train")
_DATA = "training_data.json"


def export_stage(trainer: StageTrainer, destination: Folder) -> Folder:
    """Write the stage's result; all ranks call it together, the first one writes.

    Returns:
        `destination`, which holds a model directory or a LoRA. One that is incomplete cannot be loaded.

    Raises:
        CheckpointProblem: it could not be written.
    """
    averaged = trainer.ema.swapped_in() if trainer.ema is not None else nullcontext()
    with averaged, torch.no_grad():
        weights = {}
        # After an abandoned step, the network may still show its gathered weights in place of those that are trained.
        parameters = (
            trainer.family.network.named_parameters() if trainer.stage.lora is None else trainer.trained.items()
        )
        for name, parameter in parameters:
            gathered = whole(parameter)
            if trainer.ranks.first:  # the others only help to gather, which spares their hosts' memory
                weights[name] = gathered.to("cpu", copy=True)
        # The family's extras are copied while writing, and must be the averages too.
        on_first_rank(partial(_write_result, trainer, weights, destination), trainer.ranks.control)
    return destination


class SavedSteps:
    """`saved_steps()` writes the LoRA of the trainer's present step. All ranks call it together."""

    def __init__(self, trainer: StageTrainer) -> None:
        self._trainer, self._written = trainer, 0

    def __call__(self) -> None:
        trainer = self._trainer
        if trainer.stage.lora is None or not trainer.config.saving.keep_loras or trainer.step == self._written:
            return
        self._written = trainer.step
        try:
            export_stage(trainer, trainer.folder / step_folder(trainer.step))
            on_first_rank(self._thin_out, trainer.ranks.control)
        except (CheckpointProblem, OSError) as error:  # a checkpoint of this step gives the same LoRA
            log.error("the LoRA of step %d was not kept: %s", trainer.step, error)

    def _thin_out(self) -> None:
        """People often prefer an early step, so the one with the nearest neighbors goes, and not the oldest."""
        trainer = self._trainer
        steps = [step for step in saved_steps(Storage(str(trainer.folder))) if step <= trainer.step]
        while len(steps) > trainer.config.saving.keep_loras:
            gaps = [after - before for before, after in zip([0, *steps], steps[1:], strict=False)]
            folder = trainer.folder / step_folder(steps.pop(gaps.index(min(gaps))))
            last = trainer.family.loaded_first(trainer.stage)
            remove_files(folder, [last])  # first, so that no half of it counts as a LoRA
            remove_files(folder, file_sizes(folder))
            remove_empty_folders(folder)


def _write_result(trainer: StageTrainer, weights: dict[str, torch.Tensor], destination: Folder) -> None:
    kind = kind_of(trainer.stage)
    try:
        with scratch_for(destination) as scratch:
            _save(trainer, weights, scratch / "result")
            publish(scratch / "result", destination, last=trainer.family.loaded_first(trainer.stage))
            if destination == trainer.folder / kind:
                record_result(trainer.folder, _manifest_of(trainer), scratch / "result")
    except (OSError, SafetensorError, CheckpointError) as error:
        problem = PassingCheckpointProblem if is_passing(error) else CheckpointProblem
        raise problem(
            f"the result of {trainer.stage.name} could not be written to {destination}: {error}. Its checkpoints are "
            f"untouched: check the free space there and in {tempfile.gettempdir()} (TMPDIR), and run again"
        ) from error


def _manifest_of(trainer: StageTrainer) -> Manifest:
    """The checkpoint has the settings that the weights were trained with, also if they are exported again later."""
    if trainer.checkpoints.saved_step == trainer.step:
        return parse_manifest(trainer.checkpoints.folder, trainer.step)
    return Manifest(trainer.step, trainer.settings(), 0, {})


def _save(trainer: StageTrainer, weights: dict[str, torch.Tensor], folder: Path) -> None:
    trainer.family.export(trainer.stage, weights, folder)
    for path in folder.rglob("*.safetensors"):
        follow_umask(path)
    (folder / "README.md").write_text(model_card(trainer), encoding="utf-8")
    if versions := trainer.versions.get(VERSIONS):
        record = {"versions": versions}
        if earlier := trainer.versions.get(EARLIER_VERSIONS):
            record["earlier_versions"] = earlier
        (folder / _DATA).write_text(json.dumps(record, indent=1) + "\n")


# ----------------------------------------------------------------------------------------------------------------------
# The README.md of a stage's result. Results get published, so it has no paths.


def model_card(trainer: StageTrainer) -> str:
    """Return what the result is, what it was trained on, and how to use it."""
    stage = trainer.stage
    kind = "model" if stage.lora is None else f"LoRA of rank {stage.lora.rank}"
    tags = ["clipmill", stage.task.replace("_", "-")]
    if stage.lora is not None:
        tags.append("lora")
    rates = " to ".join(f"{rate:g}" for rate in dict.fromkeys(stage.fps))
    photos = list(filter(is_photo_folder, trainer.data.table.urls))
    facts = {
        "Started from": _start(trainer),
        "Dataset": ", ".join(_dataset_names(trainer)),
        "Shards": ", ".join(_data_names(trainer)),
        "Photos": ", ".join(f"`{PurePath(without_secrets(url)).name}`" for url in photos),
        "Clips and photos" if photos else "Clips": trainer.data.summary,
        "Samples": f"{plural(stage.frames, 'frame')} of {stage.width}x{stage.height}, at {rates} fps",
        "Expert": stage.expert and stage.expert.replace("_", " "),
        "Trigger word": stage.trigger_word and f"`{stage.trigger_word}`",
        "Training": f"{plural(trainer.step, 'step')} of {stage.global_batch}, learning rate {stage.learning_rate:g}",
    }
    lines = ["---", f"tags: [{', '.join(tags)}]", "---", "", f"# {stage.name}", ""]
    lines += [f"A {kind} for {tags[1]}, trained with Clipmill {__version__}.", ""]
    lines += [f"- **{name}:** {value}" for name, value in facts.items() if value]
    lines += ["", "The licenses of the starting model and of the clips may limit its use.", ""]
    folders = "RESULT is this folder." if stage.lora is None else "RESULT is this folder, and BASE the starting model."
    return "\n".join([*lines, "## Usage", "", folders, "", trainer.family.usage(stage).strip(), ""])


def _start(trainer: StageTrainer) -> str:
    start = PurePath(trainer.config.model.start)
    parts = 3 if start.name == MODEL else 1  # a result of our own is known by its run and stage
    name = "random weights" if str(start) == "random" else f"`{'/'.join(start.parts[-parts:])}`"
    for earlier in trainer.config.stages:
        if earlier.name == trainer.stage.name:
            break
        if earlier.lora is None:
            name += f", then the stage `{earlier.name}`"
    if trainer.stage.lora is not None and trainer.stage.lora.start:
        name += f", with the LoRA `{_lora_name(PurePath(trainer.stage.lora.start))}`"
    return name


def _lora_name(path: PurePath) -> str:
    """One of our own is known by its run and stage."""
    parts = 1
    if path.name == LORA:
        parts = 3
    elif path.parent.name == STEPS:
        parts = 4
    return "/".join(path.parts[-parts:])


def _dataset_names(trainer: StageTrainer) -> list[str]:
    datasets = {dataset_in_path(folder) for folder in set(map(folder_of, trainer.data.table.urls))}
    return sorted(f"`{PurePath(without_secrets(dataset)).name}`" for dataset in datasets if dataset)


def _data_names(trainer: StageTrainer) -> list[str]:
    """The versions of Clipmill's exports, or else the last part of each name of shards."""
    names = [*trainer.versions.get(VERSIONS, ()), *trainer.versions.get(EARLIER_VERSIONS, ())]
    if not names:
        sets = data_of(trainer.config.data, trainer.stage).sets
        names = [PurePath(without_secrets(shards).partition("?")[0]).name for each in sets for shards in each.shards]
    return [f"`{name}`" for name in dict.fromkeys(names)]

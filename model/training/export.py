"""What training leaves behind: a model or a LoRA of the averaged weights, in the format of its family."""

import json
import logging
import os
import re
import tempfile
from contextlib import nullcontext
from dataclasses import asdict
from functools import partial
from pathlib import Path, PurePath

import torch
from safetensors import SafetensorError

from curation.plural import plural
from curation.runs.files import protect_step, protected_steps, saved_steps, step_folder
from curation.runs.model_record import ModelRecord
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
from model.training.checkpoints.results import MODEL, kind_of, record_result, trained_as
from model.training.family import VALIDATION_SEED
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import EARLIER_VERSIONS, VERSIONS
from model.training.step.optimizers import whole

log = logging.getLogger("clipmill.train")
_DATA = "training_data.json"
_OWN_RESULT = re.compile(r"[^/]+/\d\d-[^/]+/(model|lora|steps/step-\d+)$")
_NOT_RECORDED = ("name", "steps", "data", "compute", "lora")  # they have paths, or do not decide what a step learns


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
            is_resumed = trainer.step == trainer.resumed_step
            if is_resumed and trainer.step in on_first_rank(self._steps, trainer.ranks.control):
                return
            export_stage(trainer, trainer.folder / step_folder(trainer.step))
            on_first_rank(self._thin_out, trainer.ranks.control)
        except (CheckpointProblem, OSError) as error:  # a checkpoint of this step gives the same LoRA
            log.error("the LoRA of step %d was not kept: %s", trainer.step, error)

    def _steps(self) -> list[int]:
        return saved_steps(Storage(str(self._trainer.folder)))

    def _thin_out(self) -> None:
        """People often prefer an early step, so the one with the nearest neighbors goes, and not the oldest."""
        trainer = self._trainer
        kept = protected_steps(Storage(str(trainer.folder)))
        if (result := trained_as(trainer.folder)) and result.step < trainer.step and result.step not in kept:
            protect_step(Storage(str(trainer.folder)), result.step)  # the stage had ended there, and is trained further
            kept.add(result.step)
        steps = [step for step in self._steps() if step <= trainer.step and step not in kept]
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
    made = record_of_stage(trainer.config, trainer.stage, trainer.step, trainer.family.architecture)
    made.write(folder, is_lora=trainer.stage.lora is not None)
    for path in folder.rglob("*.safetensors"):
        follow_umask(path)
    (folder / "README.md").write_text(model_card(trainer), encoding="utf-8")
    if versions := trainer.versions.get(VERSIONS):
        record = {"versions": versions}
        if earlier := trainer.versions.get(EARLIER_VERSIONS):
            record["earlier_versions"] = earlier
        (folder / _DATA).write_text(json.dumps(record, indent=1) + "\n")


# ----------------------------------------------------------------------------------------------------------------------
# The record and the README.md of a stage's result. Results get published, so they have no paths.


def record_of_stage(config: TrainConfig, stage: StageConfig, step: int, architecture: str = "") -> ModelRecord:
    """Return the record of a stage's weights at this step."""
    base = _public_name(config.model.start)
    for number, earlier in enumerate(config.stages, start=1):
        if earlier.name == stage.name:
            break
        if earlier.lora is None:
            base = f"{number:02d}-{earlier.name}/{MODEL}"
    keys = {key: value for key, value in asdict(stage).items() if key not in _NOT_RECORDED}
    named = {key: keys.pop(key) for key in ("task", "expert", "trigger_word", "frames", "height", "width")}
    if stage.lora is not None:
        keys["lora"] = asdict(stage.lora) | {"start": ""}
    fps = sum(stage.fps) / 2
    return ModelRecord(base, architecture, **named, fps=fps, step=step, validation_seed=VALIDATION_SEED, settings=keys)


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
        "Photos": ", ".join(_code(PurePath(without_secrets(url)).name) for url in photos),
        "Clips and photos" if photos else "Clips": trainer.data.summary,
        "Samples": f"{plural(stage.frames, 'frame')} of {stage.width}x{stage.height}, at {rates} fps",
        "Expert": stage.expert and stage.expert.replace("_", " "),
        "Trigger word": stage.trigger_word and _code(stage.trigger_word),
        "Training": f"{plural(trainer.step, 'step')} of {stage.global_batch}, learning rate {stage.learning_rate:g}",
    }
    title = stage.name if re.fullmatch(r"[\w .-]+", stage.name) else _code(stage.name)
    lines = ["---", f"tags: [{', '.join(tags)}]", "---", "", f"# {title}", ""]
    lines += [f"A {kind} for {tags[1]}, trained with Clipmill {__version__}.", ""]
    lines += [f"- **{name}:** {value}" for name, value in facts.items() if value]
    lines += ["", "The licenses of the starting model and of the clips may limit its use.", ""]
    folders = "RESULT is this folder." if stage.lora is None else "RESULT is this folder, and BASE the starting model."
    return "\n".join([*lines, "## Usage", "", folders, "", trainer.family.usage(stage).strip(), ""])


def _code(text: str) -> str:
    """Return a code span of Markdown, which no character of the text can end."""
    text = " ".join(text.split())
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    return f"`{text}`" if fence == "`" else f"{fence} {text} {fence}"


def _start(trainer: StageTrainer) -> str:
    start = trainer.config.model.start
    name = "random weights" if start == "random" else _code(_public_name(start))
    for earlier in trainer.config.stages:
        if earlier.name == trainer.stage.name:
            break
        if earlier.lora is None:
            name += f", then the stage {_code(earlier.name)}"
    if trainer.stage.lora is not None and trainer.stage.lora.start:
        name += f", with the LoRA {_code(_public_name(trainer.stage.lora.start))}"
    return name


def _public_name(path: str) -> str:
    """A result of our own is known by its run and stage, and anything else by its last part."""
    own = _OWN_RESULT.search(path.rstrip("/"))
    return own[0] if own else os.path.basename(os.path.abspath(path))


def _dataset_names(trainer: StageTrainer) -> list[str]:
    datasets = {dataset_in_path(folder) for folder in set(map(folder_of, trainer.data.table.urls))}
    return sorted(_code(PurePath(without_secrets(dataset)).name) for dataset in datasets if dataset)


def _data_names(trainer: StageTrainer) -> list[str]:
    """The versions of Clipmill's exports, or else the last part of each name of shards."""
    names = [*trainer.versions.get(VERSIONS, ()), *trainer.versions.get(EARLIER_VERSIONS, ())]
    if not names:
        sets = data_of(trainer.config.data, trainer.stage).sets
        names = [PurePath(without_secrets(shards).partition("?")[0]).name for each in sets for shards in each.shards]
    return [_code(name) for name in dict.fromkeys(names)]

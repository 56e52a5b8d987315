"""The README.md of a stage's result. Results get published, so it has no paths."""

from pathlib import PurePath

from curation.plural import plural
from curation.runs.steps import STEPS
from curation.url_secrets import without_secrets
from curation.version import __version__
from model.data.origins import dataset_in_path
from model.data.photos import is_photo_folder
from model.data.shards import folder_of
from model.training.checkpoints.results import LORA, MODEL
from model.training.run_file.config import data_of
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import EARLIER_VERSIONS, VERSIONS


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

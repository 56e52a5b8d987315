"""The stages of `train recipe --from`: one for each expert, each with the LoRA that it starts from."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from model.training.family import Family, FineTuning
from model.training.run_file.config import Expert, StageConfig
from model.training.run_file.config_file import ConfigError
from model.training.step.adapters import Adapters


def lora_stages(
    family: type[Family], usual: FineTuning, loras: Sequence[str], expert: str | None, *, all_weights: bool
) -> Callable[[StageConfig], list[StageConfig]]:
    """Check the choices, and return what turns the fitted stage into the run's stages. Raises ConfigError."""
    if all_weights and (loras or usual.experts):
        why = f"{loras[0]} is a LoRA" if loras else "a model with two experts trains only as LoRAs"
        raise ConfigError(f"--all-weights: {why}; leave this option out")
    experts: list[Expert | None] = [each for each in usual.experts if expert in (None, each, each.replace("_", "-"))]
    if expert is not None and not experts:
        raise ConfigError(f"--expert {expert}: this model has {' and '.join(usual.experts) or 'only one network'}")
    read = {path: _read(family, path) for path in loras}
    starts = {each: _start_of(each, read) for each in experts or [None]}

    def stages_of(stage: StageConfig) -> list[StageConfig]:
        stages = []
        for each, start in starts.items():
            own = stage if each is None else replace(stage, name=each.replace("_", "-"), expert=each)
            if start and stage.lora is not None:
                rank = read[start].rank
                own = replace(own, lora=replace(stage.lora, rank=rank, alpha=float(rank), start=start))
            stages.append(own)
        return stages

    return stages_of


def _read(family: type[Family], path: str) -> Adapters:
    try:
        return family.read_lora(Path(path))
    except ValueError as error:
        raise ConfigError(f"--lora: {error}") from error


def _start_of(expert: Expert | None, loras: dict[str, Adapters]) -> str:
    """A LoRA that does not say which expert it is for serves both."""
    paths = [path for path, adapters in loras.items() if expert is None or adapters.expert in (expert, None)]
    if len(paths) > 1:
        way_out = "put high_noise or low_noise into their names" if expert else "give one"
        raise ConfigError(f"--lora: a stage starts from one LoRA, not from {' and '.join(paths)}; {way_out}")
    return paths[0] if paths else ""

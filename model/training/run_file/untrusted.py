"""A run file from a user of the service: it may read only where an `InputPolicy` allows, and loads no pickles.

`KEYS` says what each key with free text is. A test fails for one that is missing there.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass, replace
from itertools import islice
from typing import Any, Literal

from curation.fetch.input_policy import Forbidden, InputPolicy, check_weight_files, from_environment
from curation.fetch.location import expand_braces, is_web, local_path, with_lower_scheme
from model.data.shards import ShardError, find_shards
from model.training.run_file.config import FAMILIES, TrainConfig
from model.training.run_file.config_file import ConfigError

Kind = Literal["shards", "clips", "weights", "server", "output", "text"]
KEYS: dict[str, Kind] = {
    "TrainConfig.output": "output",  # the service sets it
    **{f"{data}.shards": "shards" for data in ("DataConfig", "StageDataConfig", "ShardSet")},
    **{f"{data}.only": "clips" for data in ("DataConfig", "StageDataConfig", "ShardSet")},
    **{f"{data}.{key}": "shards" for data in ("DataConfig", "StageDataConfig") for key in ("images", "validation")},
    **{f"ModelConfig.{key}": "weights" for key in ("start", "autoencoder", "text_encoder", "image_encoder")},
    "ModelConfig.family": "text",  # names code, so `check_family` has a rule of its own
    "LoraConfig.start": "weights",
    "SavingConfig.validation_images": "clips",
    "SavingConfig.validation_prompts": "text",
    "SavingConfig.validation_negative_prompt": "text",
    "SavingConfig.wandb": "server",
    "StageConfig.name": "text",  # follows a number in a folder's name, and has no slash
    "StageConfig.camera": "text",
    "StageConfig.caption_weights": "text",
    "StageConfig.trigger_word": "text",
    "StageConfig.trainable": "text",  # a regular expression, which only the run's own workers apply
    "TrainConfig.auto": "text",  # not a key of the file
}
BUILT_IN = {
    "start": {"random"},
    "autoencoder": {"from start", "haar", "haar-1", "haar-1x4", "haar-1x4-strong"},
    "text_encoder": {"from start", "untrained", "words"},
    "image_encoder": {"from start", "untrained"},
}
"""The values of `model` that are no paths."""
_MOST_NAMES = 100_000  # of one pattern with braces
_FAMILIES_VARIABLE = "CLIPMILL_FAMILIES"
_WANDB = "https://api.wandb.ai"


class NotAllowed(ConfigError):
    """A run file names what it may not use."""


def confined(config: TrainConfig, policy: InputPolicy, locate: Callable[[str], str] = str) -> TrainConfig:
    """Return the run with the paths that it reads checked.

    Args:
        locate: gives the absolute path or URL that each of them means.

    Raises:
        NotAllowed: it names the key.
    """
    _check_named_by_operator(config.model.family)
    checked: TrainConfig = _Paths(replace(policy, web=False), locate).check_section(config, "")
    return checked


def check_model_files(config: TrainConfig) -> None:
    """Check weights and images just before they are opened, which may be days after the start. Raises NotAllowed."""
    if policy := from_environment():
        paths = _Paths(policy, str)
        paths.check_section(config.model, "model.")
        paths.check_section(replace(config.saving, wandb=None), "saving.")
        for number, stage in enumerate(config.stages):
            if stage.lora is not None:
                paths.check_section(stage.lora, f"stages.{number}.lora.")


def check_family(name: str) -> None:
    """Check a family just before it is imported. Raises NotAllowed."""
    if from_environment():
        _check_named_by_operator(name)


def _check_named_by_operator(family: str) -> None:
    if family not in FAMILIES and family not in os.environ.get(_FAMILIES_VARIABLE, "").replace(",", " ").split():
        raise NotAllowed(
            f"model.family: the service does not load {family}, unless its operator lists it in {_FAMILIES_VARIABLE}"
        )


@dataclass(frozen=True)
class _Paths:
    policy: InputPolicy
    locate: Callable[[str], str]

    def check_section(self, section: Any, at: str) -> Any:
        changes = {}
        for field in fields(section):
            kind = KEYS.get(f"{type(section).__name__}.{field.name}")
            changes[field.name] = self._check_value(getattr(section, field.name), kind, at + field.name)
        return replace(section, **changes)

    def _check_value(self, value: Any, kind: Kind | None, key: str) -> Any:
        if is_dataclass(value):
            return self.check_section(value, f"{key}.")
        if isinstance(value, tuple):
            return tuple(self._check_value(each, kind, f"{key}.{number}") for number, each in enumerate(value))
        is_optional = kind in ("clips", "server") or key.endswith("lora.start")
        if kind in (None, "text", "output") or value is None or (value == "" and is_optional):
            return value
        if kind == "weights" and value in BUILT_IN.get(key.removeprefix("model."), ()):
            return value
        try:
            if kind == "server":
                self._check_wandb()
                return value
            return self._check_input(value, kind)
        except Forbidden as error:
            raise NotAllowed(f"{key}: {error}") from None

    def _check_input(self, given: str, kind: Kind | None) -> str:
        place = self.locate(local_path(given) or given)
        self._check_place(place)  # before anything looks there, as expanding braces does
        if kind == "shards":
            for name in _names_in_braces(place):
                self._check_place(name)
            if local_path(place):
                with suppress(ShardError):  # a run that holds its version needs no export
                    for shard in find_shards([place]):
                        self.policy.check(shard)
        elif kind == "weights" and local_path(place):
            if os.path.isfile(place) and not place.endswith(".safetensors"):
                raise Forbidden(f"{place} may be a pickle, which can run code; use `clipmill sample convert` first")
            check_weight_files(place, self.policy)
        return place

    def _check_place(self, place: str) -> None:
        if is_web(with_lower_scheme(place)):  # the decoding processes would follow its redirects unchecked
            raise Forbidden(f"{place}: a run does not read from web servers; copy it into a folder or a bucket")
        if ".." in place.split("/") or "::" in place:
            raise Forbidden(f"{place}: '..' and '::' are not accepted")
        self.policy.check(place)

    def _check_wandb(self) -> None:
        server = os.environ.get("WANDB_BASE_URL", _WANDB)
        try:
            self.policy.check(server)
        except Forbidden:
            raise Forbidden(
                f"the service sends nothing to {server}, unless its operator lists it with --input"
            ) from None


def _names_in_braces(pattern: str) -> Iterator[str]:
    for number, name in enumerate(islice(expand_braces(pattern), _MOST_NAMES + 1)):
        if number == _MOST_NAMES:
            raise Forbidden(f"{pattern} stands for over {_MOST_NAMES:,} names; name their folder")
        if "{" in name:  # it could be expanded once more
            raise Forbidden(f"{pattern}: braces are accepted only as in {{000..099}} and {{a,b}}, and not nested")
        yield name

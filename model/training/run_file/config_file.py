"""Configuration files: YAML in, a checked `TrainConfig` out, and templates that explain themselves."""

import dataclasses
import logging
import math
import os
import re
import types
import typing
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

import yaml
from pydantic import TypeAdapter, ValidationError

from curation.data_files import naming_odd_spaces, read_yaml
from curation.dataset.shard_summary import CAPTION_COLUMNS
from curation.lists.as_written import fault, fitted, shown
from curation.plural import plural
from model.data.subset import DECISION_FILE
from model.training.run_file._unusable_keys import limited_sizes, unusable_key
from model.training.run_file.config import (
    AUTO,
    FAMILIES,
    DataConfig,
    StageConfig,
    TrainConfig,
    auto_keys,
    compute_of,
    data_of,
)
from model.training.run_file.presets import DOCS, PRESETS, preset

log = logging.getLogger("clipmill.train")
LEAST = {
    "data.workers": 0, "data.prefetch": 1, "data.window_shards": 1,
    "compute.micro_batch": 1, "compute.replicate": 1, "compute.threads": 0, "compute.encode_chunk": 1,
    "compute.checkpointed_blocks": 0, "saving.trace_step": 1,
    "saving.every": 1, "saving.keep": 1, "saving.validate_every": 0, "saving.validation_clips": 1,
    "saving.validation_steps": 1, "saving.log_every": 1, "saving.held_out_every": 0, "saving.held_out_clips": 1,
    "saving.keep_loras": 0, "compute.cached_captions": 0, "recovery.most_skipped": 1,
}  # fmt: skip
"""The least value of each whole number that is not a stage's."""

_CLASS_NAME = re.compile(r"\w+(\.\w+)*:\w+")
_MOST_FRAME_BUCKETS = 8  # with all aspect ratios, a compiled block then has 63 shapes
_LONGEST_NAME = 200
"""Bytes of a stage's name: file systems take 255, and its number and temporary endings come on top."""


class ConfigError(Exception):
    """A configuration that cannot be run: the message names the key and the way out."""

    _fault: tuple[str, str] | None = None


def bad_choice(field: str, where: str, cause: str, advice: str = "") -> ConfigError:
    """Return the error about a value that a form may have set.

    Args:
        field: as the form for a run calls it. The form shows the `cause` alone.
        where, advice: a terminal shows them around the cause. They may name keys, options and commands.
    """
    error = ConfigError(f"{where}: {cause}{advice}")
    error._fault = field, cause
    return error


def field_and_cause(error: Exception) -> tuple[str, str] | None:
    """Return what `bad_choice` was given, if it has made this error."""
    return error._fault if isinstance(error, ConfigError) else None


def load_config(path: str | Path) -> TrainConfig:
    """Read a file.

    Raises:
        ConfigError: not there, not YAML, or an unknown key, a wrong type or an impossible value, with the key's path.
    """
    try:
        text = Path(path).read_text(encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}; `clipmill train template` prints one to start from") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"{path}: not text (UTF-8); `clipmill train template` prints one to start from") from error
    hint = _odd_space_hint(text)
    try:
        config = parse_config(text, str(path))
    except ConfigError as error:
        if hint and "non-breaking space" not in str(error):
            raise ConfigError(f"{error}. Note that {hint}") from error
        raise
    if hint:
        log.warning("%s: %s", path, hint)
    return config


def _odd_space_hint(text: str) -> str:
    """Name the first character that looks like a space, or like nothing, and is part of a word to YAML."""
    for number, line in enumerate(text.removeprefix("\ufeff").split("\n"), start=1):
        for character in re.sub(r"(^|[ \t])#.*", "", line):
            if character != " " and unicodedata.category(character) in ("Zs", "Cf"):
                name = f"{unicodedata.name(character).lower()} (U+{ord(character):04X})"
                return f"line {number} has a {name}, as text pasted from a web page can; type a plain space instead"
    return ""


def from_anywhere(config: TrainConfig) -> TrainConfig:
    """The same run for a process in another folder: local paths become absolute."""

    def place(path: str) -> str:
        return path if "://" in path else os.path.abspath(path)

    def place_if_there(choice: str) -> str:
        return os.path.abspath(choice) if os.path.exists(choice) else choice

    def placed(data: Any) -> Any:
        """A `data` of the run or of a stage, or a set of a mix."""
        given = {key: value for key, value in vars(data).items() if value}
        paths: Any = {key: tuple(map(place, given[key])) for key in ("shards", "images", "validation") if key in given}
        if "only" in given:
            paths["only"] = place(given["only"])
        if "mix" in given:
            paths["mix"] = tuple(map(placed, given["mix"]))
        return replace(data, **paths)

    model = config.model
    choices: Any = {
        name: place_if_there(getattr(model, name)) for name in ("start", "autoencoder", "text_encoder", "image_encoder")
    }
    stages = []
    for stage in config.stages:
        lora = stage.lora and replace(stage.lora, start=stage.lora.start and place(stage.lora.start))
        stages.append(replace(stage, data=stage.data and placed(stage.data), lora=lora))
    saving = replace(config.saving, validation_images=tuple(map(place, config.saving.validation_images)))
    output, data, model = place(config.output), placed(config.data), replace(model, **choices)
    return replace(config, output=output, data=data, stages=tuple(stages), model=model, saving=saving)


def stage_called(config: TrainConfig, name: str) -> StageConfig:
    """The stage of this name. Raises ConfigError."""
    stages = {stage.name: stage for stage in config.stages}
    if name not in stages:
        raise ConfigError(f"no stage is called {name!r}; there are {', '.join(stages)}")
    return stages[name]


def parse_config(text: str, source: str = "configuration") -> TrainConfig:
    """The same from a string."""
    try:
        raw = read_yaml(text)
    except ValueError as error:
        raise ConfigError(f"{source}: not YAML: {error}") from error
    with naming_odd_spaces(raw, ConfigError):
        return _config_of(raw, source)


def _config_of(raw: Any, source: str) -> TrainConfig:
    if not isinstance(raw, dict):
        raise ConfigError(f"{source}: a mapping with `output`, `data` and `stages` is needed")
    if "auto" in raw:
        raise ConfigError(f"{source}: auto: unknown key; write it as a value, as in `compute: {{micro_batch: auto}}`")
    raw, auto = _without_auto(raw)
    raw = fitted(raw, _json_schema()) | {"auto": auto}
    raw["stages"] = [_with_preset(stage, f"{source}: stages.{i}") for i, stage in enumerate(raw.get("stages", []))]
    if raw["stages"] and all(stage.get("data") for stage in raw["stages"]):
        raw.setdefault("data", {})
    try:
        config = TypeAdapter(TrainConfig).validate_python(raw)
    except ValidationError as error:
        lines = [f"{'.'.join(map(str, e['loc']))}: {fault(e)}" for e in error.errors()]
        raise ConfigError(f"{source}: " + "; ".join(lines)) from error
    check(config, source)
    return config


def _without_auto(raw: dict[str, Any]) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Return the file without its values of `auto`, and the keys that it then leaves to the stages."""
    raw, auto = dict(raw), []
    for name, keys in AUTO.items():
        section = raw.get(name) or {}
        if not isinstance(section, Mapping):  # which validation refuses
            continue
        unset = [key for key in keys if section.get(key, "auto") == "auto"]
        auto += unset
        if section:
            raw[name] = {key: value for key, value in section.items() if key not in unset}
    return raw, tuple(auto)


@cache
def _json_schema() -> dict[str, Any]:
    return TypeAdapter(TrainConfig).json_schema()


def _with_preset(stage: Any, where: str) -> Any:
    """Fill a stage that names a preset with the preset's fields."""
    if not isinstance(stage, Mapping):
        raise ConfigError(f"{where}: a mapping such as `preset: video-256` is needed")
    given = dict(stage)
    name, tiny = given.pop("preset", None), given.pop("tiny", False)
    if name is None:
        if tiny:
            raise ConfigError(f"{where}.tiny: needs a preset")
        return given
    if not isinstance(tiny, bool):
        raise ConfigError(f"{where}.tiny: {shown(tiny)}; true or false")
    try:
        start = preset(str(name), tiny=tiny)
    except KeyError as error:
        raise ConfigError(f"{where}.preset: {error.args[0]}") from error
    return {f.name: getattr(start, f.name) for f in fields(start)} | given


def check(config: TrainConfig, source: str = "configuration") -> None:
    """What types cannot say.

    Raises:
        ConfigError: names the key.
    """
    for path, least in LEAST.items():
        section, key = path.split(".")
        if (value := getattr(getattr(config, section), key)) is not None and value < least:
            raise ConfigError(f"{source}: {path}: {value}; at least {least}")
    if config.saving.peak_tflops is not None and not config.saving.peak_tflops > 0:
        raise ConfigError(f"{source}: saving.peak_tflops: {config.saving.peak_tflops}; more than 0, or leave it out")
    _check_limits(config, source)
    if not config.output:
        raise ConfigError(f"{source}: output: empty; name the folder of the run")
    paths = {f"model.{key}": value for key, value in vars(config.model).items()}
    for key, value in paths.items():
        if isinstance(value, str) and "://" in value:
            raise ConfigError(f"{source}: {key}: {value} is a URL, but this takes only a local path; download it first")
    if config.model.family not in FAMILIES and not _CLASS_NAME.fullmatch(config.model.family):
        known = ", ".join(FAMILIES)
        raise ConfigError(f"{source}: model.family: {config.model.family!r}; {known}, or `package.module:Class`")
    if not 0 <= config.seed < 2**63:
        raise ConfigError(f"{source}: seed: {config.seed}; 0 or more, below 2**63")
    if not config.stages:
        raise ConfigError(f"{source}: stages: at least one is needed; presets: {', '.join(PRESETS)}")
    names = [stage.name for stage in config.stages]
    if len(set(names)) < len(names):
        raise ConfigError(f"{source}: stages: two have the same name; set `name`")
    for stage in config.stages:
        at = f"{source}: stages.{stage.name}"
        _check_numbers(stage, at)
        if not stage.name or {"/", "\\"} & set(stage.name) or not stage.name.isprintable():
            raise ConfigError(
                f"{source}: stages: name {stage.name!r}: it names a folder; no / and no control characters, not empty"
            )
        if len(os.fsencode(stage.name)) > _LONGEST_NAME:
            raise ConfigError(f"{source}: stages: name {stage.name[:20]}...: at most {_LONGEST_NAME} bytes")
        for key in ("frames", "height", "width", "steps", "global_batch", "learning_rate", "max_grad_norm"):
            if getattr(stage, key) <= 0:
                raise ConfigError(f"{at}.{key}: {getattr(stage, key)}; more than 0 is needed")
        for key in ("drop_context", "drop_concat", "image_share", "ema_decay", "beta1", "beta2"):
            if not 0 <= getattr(stage, key) < 1:
                raise ConfigError(f"{at}.{key}: {getattr(stage, key)}; 0 or more, below 1")
        for key in ("warmup_steps", "weight_decay", "p_std", "augmentation_std"):
            if getattr(stage, key) < 0:
                raise ConfigError(f"{at}.{key}: {getattr(stage, key)}; 0 or more")
        if stage.lora is not None and stage.lora.rank < 1:
            raise ConfigError(f"{at}.lora.rank: {stage.lora.rank}; at least 1")
        if stage.lora is not None and not 0 < stage.lora.alpha < math.inf:
            raise ConfigError(f"{at}.lora.alpha: {stage.lora.alpha}; a finite number above 0")
        if not 0 <= stage.final_learning_rate <= stage.learning_rate:
            cause = f"the rate falls to {stage.final_learning_rate}, which must be from 0 to the learning rate"
            raise bad_choice("learning_rate", f"{at}.final_learning_rate", cause)
        if stage.final_learning_rate and stage.schedule == "constant":
            raise ConfigError(f"{at}.final_learning_rate: needs `schedule: cosine` or `linear`")
        _check_data(data_of(config.data, stage), f"{at}.data" if stage.data else f"{source}: data")
        _check_captions(stage.caption_weights, at)
        _check_trigger(stage, config.model.family, at)
        _check_lengths(stage, config.model.family, at)
        try:
            re.compile(stage.trainable)
        except re.error as error:
            raise ConfigError(
                f"{at}.trainable: {stage.trainable!r} is not a valid regular expression: {error}"
            ) from error
        if not 0 < stage.fps[0] <= stage.fps[1]:
            raise ConfigError(f"{at}.fps: {list(stage.fps)}; two rates above 0, the smaller one first")
        if stage.task != "text_to_video" and stage.frames < 2:
            cause = f"{stage.task.replace('_', '-')} needs at least 2"
            raise bad_choice("frames", f"{at}.frames", cause, "; single images train `text_to_video`")
        if stage.task == "interpolation" and stage.frames < 3:
            raise bad_choice("frames", f"{at}.frames", "interpolation needs at least 3: two given and one between")
        if stage.lora is not None and stage.frames == 1 and config.model.family == "svd":
            cause = "the LoRA adapts the temporal layers, which single images leave out; use clips"
            raise bad_choice("frames", f"{at}.lora", cause)
        if stage.image_share and stage.task != "text_to_video":
            raise ConfigError(f"{at}.image_share: joint training on images is for text_to_video")
        if stage.lora is not None and stage is not config.stages[-1]:
            after = config.stages[config.stages.index(stage) + 1]
            if after.lora is None:
                raise ConfigError(f"{at}.lora: the full stage {after.name} cannot start from adapters; put it first")
        if stage.global_batch % config.compute.micro_batch:
            raise ConfigError(
                f"{at}.global_batch: {stage.global_batch} is not a multiple of compute.micro_batch "
                f"{config.compute.micro_batch}"
            )
        _check_compute(config, stage, f"{at}.compute" if stage.compute else f"{source}: compute")
    if problem := unusable_key(config):
        raise ConfigError(f"{source}: {problem}")
    for size in limited_sizes(config):
        if size.value > size.most:
            cause = f"{size.shown or f'{size.value:,}'} cannot fit any machine"
            raise bad_choice(size.field, f"{source}: {size.key}", cause, f"; at most {size.most:,}")


def _check_compute(config: TrainConfig, stage: StageConfig, at: str) -> None:
    compute = compute_of(config.compute, stage)
    for key in ("micro_batch", "replicate", "encode_chunk", "checkpointed_blocks"):
        value, least = getattr(compute, key), LEAST[f"compute.{key}"]
        if value is not None and value < least:
            raise ConfigError(f"{at}.{key}: {value}; at least {least}")
    if compute.exact and compute.replicate > 1:
        raise ConfigError(f"{at}.exact: sums over one group of ranks only; set compute.replicate to 1")


def _check_limits(config: TrainConfig, source: str) -> None:
    times = {"saving.every_minutes": config.saving.every_minutes, "recovery.hang_after_s": config.recovery.hang_after_s}
    for key, value in times.items():
        if value is not None and not 0 <= value < math.inf:
            raise ConfigError(f"{source}: {key}: {value}; a finite number, 0 or more, or leave it out")
    if not config.recovery.spike_factor > 1:
        raise ConfigError(f"{source}: recovery.spike_factor: {config.recovery.spike_factor}; more than 1")


def _check_data(data: DataConfig, at: str) -> None:
    if data.mix and (data.shards or data.only):
        raise ConfigError(f"{at}.mix: replaces `shards` and `only`; move them into one of its sets")
    for number, each in enumerate(data.sets):
        where = f"{at}.mix.{number}" if data.mix else at
        if not each.shards:
            raise ConfigError(f"{where}.shards: empty; name the shards `clipmill export` wrote")
        if not 0 < each.weight < math.inf:
            raise ConfigError(f"{where}.weight: {each.weight}; a finite number above 0")
        if "://" in each.only and not DECISION_FILE.fullmatch(each.only):
            raise ConfigError(
                f"{where}.only: {each.only} is a URL, but this takes only a local path; download it first"
            )
    for key in ("workers", "prefetch", "window_shards"):
        if getattr(data, key) < LEAST[f"data.{key}"]:
            raise ConfigError(f"{at}.{key}: {getattr(data, key)}; at least {LEAST[f'data.{key}']}")


def _check_numbers(stage: StageConfig, at: str) -> None:
    """YAML has `.nan` and `.inf`, which no comparison refuses."""
    for each in fields(stage):
        value = getattr(stage, each.name)
        for number in value if isinstance(value, tuple) else (value,):
            if isinstance(number, float) and not math.isfinite(number):
                raise ConfigError(f"{at}.{each.name}: {number}; a finite number is needed")


def _check_captions(weights: Mapping[str, float], at: str) -> None:
    for kind, weight in weights.items():
        if kind not in CAPTION_COLUMNS:
            raise ConfigError(f"{at}.caption_weights.{kind}: unknown kind; known: {', '.join(CAPTION_COLUMNS)}")
        if not 0 <= weight < math.inf:
            raise ConfigError(f"{at}.caption_weights.{kind}: {weight}; 0 or more")
    if not any(weights.values()):
        raise ConfigError(f"{at}.caption_weights: {dict(weights)}; one must be above 0")


def _check_trigger(stage: StageConfig, family: str, at: str) -> None:
    if stage.trigger_alone and not stage.trigger_word.strip():
        raise ConfigError(f"{at}.trigger_alone: needs a `trigger_word`")
    if stage.trigger_word and family == "svd" and stage.task != "text_to_video":
        cause = f"SVD reads no text in {stage.task.replace('_', '-')}"
        raise bad_choice("trigger_word", f"{at}.trigger_word", cause, "; leave this key out")


def _check_lengths(stage: StageConfig, family: str, at: str) -> None:
    at = f"{at}.frame_buckets: {list(stage.frame_buckets)}"
    if not all(1 <= length <= stage.frames for length in stage.frame_buckets):
        raise ConfigError(f"{at}; each from 1 to `frames`, which is the longest ({stage.frames})")
    if len(stage.frame_buckets) > _MOST_FRAME_BUCKETS:
        raise ConfigError(f"{at}; at most {_MOST_FRAME_BUCKETS} lengths")
    if stage.frame_buckets and stage.task in ("interpolation", "orbit"):
        raise ConfigError(f"{at}; {stage.task} trains at one length")
    if 1 in stage.frame_buckets and family == "svd":
        if stage.task != "text_to_video":
            raise ConfigError(f"{at}; SVD's {stage.task} cannot learn from photos, as it reads no caption")
        if stage.lora is not None and not stage.lora.all_layers:
            raise ConfigError(f"{at}; photos skip the temporal layers, so their LoRA needs `lora.all_layers: true`")


def check_ranks(config: TrainConfig, stage: StageConfig, world: int) -> None:
    """Refuse a number of ranks that the replicas do not divide into. Raises ConfigError."""
    replicate = compute_of(config.compute, stage).replicate
    if world % replicate:
        raise ConfigError(f"compute.replicate: {replicate} copies of the model do not divide {plural(world, 'rank')}")


def render(config: TrainConfig) -> str:
    """The whole configuration as YAML, every default written out. Loading it gives the same configuration."""
    plain, auto = _plain(config), auto_keys(config)
    del plain["auto"]
    for name, keys in AUTO.items():
        plain[name] |= {key: "auto" for key in keys if key in auto}
    return yaml.safe_dump(plain, sort_keys=False, width=110)


def _plain(value: Any) -> Any:
    if is_dataclass(value):
        return {f.name: _plain(getattr(value, f.name)) for f in fields(value)}
    if isinstance(value, Mapping):
        return {k: _plain(v) for k, v in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str):
        return [_plain(v) for v in value]
    return value


def template(presets: Sequence[str], *, tiny: bool) -> str:
    """A commented configuration for a chain of presets, to edit.

    Raises:
        ConfigError: an unknown preset.
    """
    lines = [
        "# A training run: a chain of stages, each starting from the weights of the last.",
        "#   clipmill train validate THIS.yaml     check it against the data and the memory of this machine",
        "#   clipmill train THIS.yaml              run it; run it again to resume",
        "#   torchrun --nproc-per-node 8 -m model.commands.train THIS.yaml",
        "",
        "output: runs/my-run",
    ]
    known = {"shards": ["demo-out/shards/default"]} if tiny else {"shards": ["dataset/shards/NAME"]}
    lines += _section("data", known)
    model = {"size": "tiny", "autoencoder": "haar-1", "text_encoder": "untrained", "image_encoder": "untrained"}
    lines += _section("model", model if tiny else {"start": "path/to/stable-diffusion-2-1-base"})
    # Micro-batches of 2, so that two ranks can share a batch of 4.
    compute = {"precision": "fp32", "checkpointing": "none", "micro_batch": 2}
    lines += _section("compute", compute if tiny else {})
    lines += _section("saving", {"every": 50, "validate_every": 100, "validation_steps": 10} if tiny else {})
    lines += _section("recovery", {})
    lines += ["", "seed: 0", "", "stages:"]
    for name in presets:
        if name not in PRESETS:
            raise ConfigError(f"no preset is called {name!r}; known: {', '.join(PRESETS)}")
        lines.append(f"  # {DOCS[name]}")
        lines.append(f"  - preset: {name}" + ("\n    tiny: true" if tiny else ""))
        stage = preset(name, tiny=tiny)
        docs = field_docs(StageConfig)
        for key in ("steps", "global_batch", "learning_rate", "height", "width", "frames"):
            lines.append(f"    # {docs[key]}")
            lines.append(f"    {key}: {getattr(stage, key)}")
        if stage.frames == 1 and not tiny:
            lines += [f"    # {docs['image_frames']}", "    image_frames: near_keyframes"]
        rest = [f.name for f in fields(StageConfig) if f"    {f.name}:" not in "\n".join(lines[-14:])]
        lines.append("    # and, as the preset has them: " + ", ".join(rest[1:]))
    return "\n".join(lines) + "\n"


def _section(name: str, values: Mapping[str, Any]) -> list[str]:
    cls = _dataclass_of(typing.get_type_hints(TrainConfig)[name])
    lines = ["", f"{name}:"]
    values = {**dict.fromkeys(AUTO.get(name, ()), "auto"), **values}
    for f in fields(cls):
        lines.append(f"  # {field_docs(cls)[f.name]}")
        given = f.name in values or f.default is not dataclasses.MISSING
        value = _plain(values.get(f.name, None if f.default is dataclasses.MISSING else f.default))
        shown = yaml.safe_dump(value, default_flow_style=True, width=100).strip().removesuffix("...").strip()
        lines.append(f"  {f.name}: {shown}" if given else f"  # {f.name}:")
    return lines


def field_docs(cls: type) -> dict[str, str]:
    """The sentence under each field, on one line."""
    schema = TypeAdapter(cls).json_schema()
    properties = schema.get("properties", {})
    return {f.name: " ".join(properties.get(f.name, {}).get("description", "").split()) for f in fields(cls)}


def _dataclass_of(hint: Any) -> type:
    if isinstance(hint, types.UnionType):
        hint = next(a for a in typing.get_args(hint) if a is not type(None))
    return typing.cast(type, hint)

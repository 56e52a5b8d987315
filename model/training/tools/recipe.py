"""`clipmill train recipe`: the paper's three stages for one dataset, as a run file.

Stage I sees single frames of the job's own decision, stage II the clips that the paper's filters keep, and stage III
the best of them. A decision without shards of its own is read from those of an earlier stage, where it can be.

The mini run learns rendered videos in 1,000 steps because of these settings. With `size: mini`, every residual block
reads the prompt, and `text_encoder: words` makes a caption one token. `haar-1x4` multiplies the latents by four, so the
network mostly predicts the latents and not the noise. Every rank of Muon orthogonalizes all weight matrices, which
suits only small networks.
"""

import math
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
import yaml

from curation.data_files import read_yaml
from curation.dataset.versions import Versions
from curation.plural import plural
from curation.storage.storage import Storage
from model.data.buckets import nearest_size, sizes
from model.data.selection import fits, select
from model.data.shards import DataError
from model.data.subset import subset_index
from model.data.table import SampleTable
from model.training.run_file.config import DataConfig, StageConfig
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.run_file.data_sources import redirected, redirected_data
from model.training.run_file.presets import DOCS, preset
from model.training.stage_data.samples import stage_data, wanted_of
from model.training.stage_data.stage_shards import held_out_shards
from model.training.stage_data.updates import update_shards

_ENOUGH = 0.9  # of the clips are to suit a stage; else it is fitted to them
_SAME_ASPECT = 0.1  # relative difference; 16:9 clips keep the model's 832x480
_SIZE_MULTIPLE, _TINY_SIZE_MULTIPLE = 64, 4
_NO_FILTERS = ("by_hand", "balance", "validation_split")
_FEW_CLIPS, _MANY_CLIPS = 100, 10_000  # between these, 10 % of the videos are held out


class _Part(NamedTuple):
    """One of the paper's stages.

    Attributes:
        decision: the name of its decision, which but for the first is a preset of rules too.
        presets: of the trainer; the last one is the tiny run's.
        mini, tiny: what these runs change in the tiny variant of that preset.
    """

    title: str
    decision: str
    presets: tuple[str, ...]
    mini: Mapping[str, Any]
    tiny: Mapping[str, Any] = {}


# Shorter and at 0.3 of the learning rate, as in the paper. With the settings of stage II, it memorizes its few clips.
_TINY_FINETUNING = {"steps": 60, "learning_rate": 3e-4, "schedule": "cosine"}
# More noise than the paper's: a prompt helps only where the noise hides the frames, so it is learned only there.
_MINI_STAGE = {"height": 16, "width": 16, "fps": [3, 4], "optimizer": "muon", "beta2": 0.99, "schedule": "linear"}
_MINI_IMAGES = _MINI_STAGE | {"steps": 400, "global_batch": 16, "learning_rate": 8e-3, "p_mean": 2.9}
_MINI_VIDEOS = _MINI_STAGE | {"steps": 400, "global_batch": 8, "learning_rate": 6e-3, "p_mean": 3.3}
_MINI_FINETUNING = _MINI_STAGE | {"steps": 200, "global_batch": 8, "learning_rate": 3e-3, "p_mean": 2.3}
_MINI_NAMES = {"I": "images", "II": "videos", "III": "finetune"}  # those of the presets tell the paper's sizes
_PARTS = (
    _Part("I", "default", ("image-noise-schedule", "image-finetune"), _MINI_IMAGES),
    _Part("II", "clean", ("video-256", "video-320"), _MINI_VIDEOS),
    _Part("III", "finetune", ("text-to-video-576",), _MINI_FINETUNING, _TINY_FINETUNING),
)
_FULL = {
    "compute": {"frozen_precision": "bf16"},
    "model": {"start": "path/to/stable-diffusion-2-1-base"},
}
_TINY = {
    "data": {"workers": 1},
    "model": {"size": "tiny", "autoencoder": "haar-1", "text_encoder": "untrained"},
    "compute": {"precision": "fp32", "checkpointing": "none", "micro_batch": 4},
    "saving": {"every": 60, "log_every": 60, "held_out_every": 60, "held_out_clips": 16, "validate_every": 60,
               "validation_steps": 10},
}  # fmt: skip
_MINI = {
    "output": "runs/mini",
    "data": {"workers": 1},
    "model": {"size": "mini", "autoencoder": "haar-1x4", "text_encoder": "words"},
    # Micro-batches of 4, so that two ranks can share a batch of 8.
    "compute": {"precision": "fp32", "checkpointing": "none", "micro_batch": 4, "exact": False},
    "saving": {"every": 200, "log_every": 50, "held_out_every": 200, "held_out_clips": 16, "validate_every": 100,
               "validation_clips": 4, "validation_steps": 10},
}  # fmt: skip


@dataclass
class Recipe:
    """A run file, what to know about it, and the commands that must run before it can.

    Attributes:
        has_samples: false if an export is missing, or a stage has no sample.
        reasons: by the key of a stage, why it was fitted to the clips.
    """

    text: str = ""
    notes: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    has_samples: bool = False
    reasons: dict[str, str] = field(default_factory=dict)

    def note_change(self, stage: StageConfig, why: str, **values: Any) -> dict[str, Any]:
        """Note why these keys of a stage get these values, and return them."""
        changed = ", ".join(f"{key}: {str(value).lower()}" for key, value in values.items())
        self.notes.append(f"{stage.name}: {changed}, since {why}")
        self.reasons |= dict.fromkeys(values, why)
        return values


def recipe(
    dataset: str, decisions: Mapping[str, str], *, tiny: bool, mini: bool = False, output: str = "", update: bool = True
) -> Recipe:
    """The run file for a dataset.

    Args:
        decisions: by stage (I, II, III), those that are not to be looked for.
        mini: for simple videos with short captions, which it can really learn; it implies `tiny`.
        output: in place of a folder in `runs/`.
        update: bring the exports that it reads up to date. Without it, that is left to the run.

    Raises:
        ConfigError: no dataset, or no such decision.
        DataError: an export cannot be read.
    """
    storage, made = Storage(dataset), Recipe()
    records = _decisions(storage)
    if not records:
        raise ConfigError(
            f"{dataset}: no dataset with a decision; name the output of `clipmill curate`. Photos need --from MODEL"
        )
    tiny = tiny or mini
    head: dict[str, Any] = {"output": "runs/three-stages"} | (_MINI if mini else _TINY if tiny else _FULL)
    head |= {"data": head.get("data", {}) | {"bad_sample": "replace"}, "recovery": {"bad_update": "skip"}}
    head["output"] = output or head["output"]
    multiple = _TINY_SIZE_MULTIPLE if tiny else _SIZE_MULTIPLE
    lines = [yaml.safe_dump(head, sort_keys=False, default_flow_style=None, width=120) + "stages:"]
    earlier, top = "", dataset.rstrip("/")
    exports: list[str] = []  # of the earlier stages
    for part in _PARTS:
        name = _saved_name(storage, decisions.get(part.title), records) or _decision_for(part, records, earlier)
        if part.title in decisions and name not in records:
            raise ConfigError(f"{dataset} has no decision {name!r}; there are: {', '.join(records)}")
        if mini and name not in records:  # its few clips need no further filters
            name = earlier
        data: dict[str, Any] = {"shards": [f"{top}/shards/{name}"]}
        if update and name in records:
            update_shards(data["shards"])
        missing, note = _missing(storage, dataset, name, records), f"stage {part.title}: {_with_clips(name, records)}"
        if not missing:
            exports.append(name)
        elif earlier and (name not in records or not exports):  # whether it needs shards shows after these commands
            missing, note = missing[:-1], f"{note}, which is not ready"
        elif within := _export_with(storage, name, exports, made.notes):
            data = {"shards": [f"{top}/shards/{within}"], "only": f"{top}/decisions/{name}.parquet"}
            missing, note = [], f"{note}, from the shards of {within}"
        else:
            note += ", whose export is missing"
        made.missing += [command for command in missing if command not in made.missing]
        made.notes.append(note)
        made.notes += _less_clean(name, earlier, records)
        earlier = name
        table = None if missing or not exports else SampleTable.open(redirected_data(DataConfig(**data)).shards)
        for each in part.presets[-1:] if tiny else part.presets:
            changes = {"name": _MINI_NAMES[part.title], **part.mini} if mini else part.tiny if tiny else {}
            changed = replace(preset(each, tiny=tiny), **changes)
            fitted = {}
            if table is not None:
                fitted = _fitted_frames(changed, table, made)
                fitted |= _fitted(replace(changed, **fitted), table, multiple, made)
            stage = {"preset": each} | ({"tiny": True, **changes} if tiny else {})
            if changed.frames == 1 and not tiny:
                stage["image_frames"] = "near_keyframes"
            stage |= fitted | {"data": data}
            as_yaml = yaml.safe_dump(stage, sort_keys=False, default_flow_style=True, width=1000).strip()
            comment = f"Stage {part.title}" if mini else DOCS[each]
            lines += [f"  # {comment}", f"  - {as_yaml}"]
    made.text = "\n".join(lines) + "\n"
    if not made.missing:
        _add_counts(made, multiple)
    if not tiny:
        made.notes.append("set model.start to your folder of Stable Diffusion 2.1; steps and batches are the paper's")
    return made


def _decisions(storage: Storage) -> dict[str, dict[str, Any]]:
    """The record of each decision, by name."""
    names = [name for name in storage.list("decisions") if name.endswith(".yaml")]
    try:
        return {name.removesuffix(".yaml"): read_yaml(storage.read(f"decisions/{name}")) for name in names}
    except ValueError as error:
        raise ConfigError(f"{storage.url('decisions')} holds a file that is not YAML: {error}") from error


def _saved_name(storage: Storage, name: str | None, records: Mapping[str, dict[str, Any]]) -> str | None:
    """The job's decision also answers to the name of its preset."""
    if name is not None and name not in records:
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):  # a dataset need not have a job
            job = read_yaml(storage.read("job.yaml"))["decision"]
            if job["preset"] == name:
                return str(job["name"])
    return name


def _with_clips(name: str, records: Mapping[str, dict[str, Any]]) -> str:
    """Name a decision, with its number of clips if it exists."""
    if name not in records:
        return f"decision {name}"
    clips = records[name]["clips"]
    return f"decision {name} ({clips['kept']} of {plural(clips['candidates'], 'clip')})"


def _decision_for(part: _Part, records: Mapping[str, dict[str, Any]], earlier: str) -> str:
    """The decision with the stage's own name, else the largest whose rules are of its kind.

    Stage II prefers the filters of the paper to `clean`. The `earlier` decision counts as `clean` if it crops.
    """
    named = "paper" if part.title == "II" else part.decision
    if named in records:
        return named
    suitable = [name for name in records if part.title in ("I", _stage_of(records[name]))]
    if suitable:
        return max(suitable, key=lambda name: records[name]["clips"]["kept"])
    is_clean = part.title == "II" and "clean" not in records and records[earlier].get("crop") == "auto"
    return earlier if is_clean else part.decision


def _stage_of(record: Mapping[str, Any]) -> str:
    """The last stage that a decision's rules are meant for."""
    rules = record.get("rules") or {}
    percentages = {key for key, each in rules.items() if {"drop_lowest", "drop_highest"} & set(each.get("rule", ()))}
    if {"short_side", "crop_subject"} <= rules.keys() or {"motion.coarse", "shake", "short_side"} <= percentages:
        return "III"
    return "II" if "motion.coarse" in percentages else "I"


def _less_clean(name: str, earlier: str, records: Mapping[str, dict[str, Any]]) -> list[str]:
    """A warning if a decision lacks the crop or a filter of the stage before."""
    if name not in records or earlier not in records:
        return []
    own, before = records[name], records[earlier]
    lacking = ["the crop"] if before.get("crop") == "auto" and own.get("crop") != "auto" else []
    lacking += [key for key in before["rules"] if key not in (*own["rules"], "crop_loss", *_NO_FILTERS)]
    if not lacking:
        return []
    return [
        f"warning: {name} may keep bars, logos or flaws that {earlier} removes, as it lacks {', '.join(lacking)}. "
        f"Decide it again, with its preset or with `extends: {earlier}`"
    ]


def _missing(storage: Storage, dataset: str, name: str, records: Mapping[str, dict[str, Any]]) -> list[str]:
    """The commands that make a decision and its export, as far as they are not there."""
    export = shlex.join(["clipmill", "export", dataset, "--decision", name])
    if name not in records:
        clips = next(iter(records.values()))["clips"]["candidates"]
        held_out = "1" if clips < _FEW_CLIPS else "10%" if clips < _MANY_CLIPS else "1%"
        decide = ["clipmill", "decide", dataset, "--preset", name, "--name", name]
        if not any("validation_split" in record["rules"] for record in records.values()):
            decide += ["--validation", held_out]
        return [shlex.join(decide), export]
    if not records[name]["clips"]["kept"]:
        raise ConfigError(f"{dataset}: the decision {name} keeps no clip; loosen its rules, or give its stage another")
    folder = f"shards/{name}/train" if "validation_split" in records[name]["rules"] else f"shards/{name}"
    return [] if storage.exists(f"{folder}/index.json") else [export]


def _export_with(storage: Storage, decision: str, exports: list[str], notes: list[str]) -> str | None:
    """Return the first of these exports that has a decision's clips. If none has, add the reason to `notes`."""
    reasons = []
    for export in exports:
        try:
            subset_index(Versions(storage, export), "", decision)
            return export
        except DataError as error:
            reasons.append(str(error))
    notes += reasons[:1]
    return None


def _fitted_frames(stage: StageConfig, table: SampleTable, made: Recipe) -> dict[str, Any]:
    """Return and note the change that gives a stage the one length which most clips have."""
    lengths = _distinct(table, "length", ("frames", "rate_fps"))
    long_enough = {
        frames: np.average(fits(lengths["frames"], lengths["rate_fps"], frames, stage.fps), weights=lengths["count"])
        for frames in range(2, stage.frames + 1)
    }
    frames = max((each for each, fraction in long_enough.items() if fraction >= _ENOUGH), default=stage.frames)
    if frames == stage.frames:
        return {}
    too_short = f"{1 - long_enough[stage.frames]:.0%} of the clips are too short for {stage.frames}"
    return made.note_change(stage, too_short, frames=frames)


def _fitted(
    stage: StageConfig, table: SampleTable, multiple: int, made: Recipe, keeps_size: bool = False, **of_model: bool
) -> dict[str, Any]:
    """What else must change in a stage for most clips to suit it. Each change is noted.

    Args:
        of_model: the options of `wanted_of`.
    """
    changes: dict[str, Any] = {}
    shapes = _distinct(table, "size", ("width", "height"))
    short_sides = np.minimum(shapes["width"], shapes["height"])
    median = np.quantile(short_sides, 0.5, weights=shapes["count"], method="inverted_cdf")
    short_side, long_side = sorted((stage.height, stage.width))
    if median < short_side and not keeps_size:
        lowered = max(multiple, int(median) // multiple * multiple)
        in_proportion = max(multiple, round(lowered * long_side / short_side / multiple) * multiple)
        height, width = (lowered, in_proportion) if stage.height <= stage.width else (in_proportion, lowered)
        why = f"half of the clips have at most {median:.0f} px on their short side"
        changes |= made.note_change(stage, why, height=height, width=width)

    labels = _distinct(table, "labels", ("captions",))
    bare = np.average(labels["captions"] == "", weights=labels["count"])
    most_bare = 0 if stage.trigger_word else 1 - _ENOUGH  # the trigger word is then their caption
    if stage.task == "text_to_video" and bare > most_bare and not stage.trigger_alone:
        changes |= made.note_change(stage, f"{bare:.0%} of the clips have no caption", uncaptioned="train")

    stage = replace(stage, **changes)
    if keeps_size and most_common_shape(table, stage, multiple) != (stage.height, stage.width):
        return changes  # with buckets, most clips would train at another size than the chosen one
    usable = select(
        table, wanted_of(stage, **of_model), sizes=sizes(stage.height, stage.width, multiple, by_aspect=False)
    )
    if usable.cropped.clips > (1 - _ENOUGH) * len(usable):
        clips = plural(usable.cropped.clips, "clip")
        why = f"{clips} would be cropped to as little as {usable.cropped.least_kept:.0%}"
        changes |= made.note_change(stage, why, aspect_buckets=True)
    return changes


def most_common_shape(table: SampleTable, stage: StageConfig, multiple: int) -> tuple[int, int]:
    """Return the height and width, of about the stage's area, whose aspect ratio is nearest to that of most clips."""
    own, *others = sizes(stage.height, stage.width, multiple, by_aspect=True)
    aspect = stage.width / stage.height
    choices = [own, *((h, w) for h, w in others if not math.isclose(w / h, aspect, rel_tol=_SAME_ASPECT))]
    shapes = _distinct(table, "size", ("width", "height"))
    clips = np.bincount(nearest_size(shapes["width"], shapes["height"], choices), shapes["count"], minlength=1)
    return choices[int(clips.argmax())]


def _distinct(table: SampleTable, group: str, columns: tuple[str, ...]) -> dict[str, np.ndarray]:
    """The values of some columns of a group, and as `count` how many samples have each."""
    coded = [block.groups[group] for _, block in table.blocks([group])]
    found = {name: np.concatenate([values[name].to_numpy() for values, _ in coded]) for name in columns}
    return found | {"count": np.concatenate([np.bincount(codes, minlength=len(values)) for values, codes in coded])}


def _add_counts(made: Recipe, multiple: int, **of_model: bool) -> None:
    """Note how many clips each stage gets, and how many it loses for which reason."""
    config = redirected(parse_config(made.text))
    held_out, lines = held_out_shards(config), made.notes
    made.has_samples = True
    for stage in config.stages:
        try:
            data = stage_data(
                config.data, stage, seed=config.seed, size_multiple=multiple, held_out=held_out, **of_model
            )
        except DataError as error:
            lines.append(f"{stage.name}: {error}")
            made.has_samples = False
            continue
        (usage,) = data.usage(stage.steps)
        measured = len(data.held_out) if data.held_out else "none"
        lines.append(f"{stage.name}: {data.summary}; {usage.epochs:,.1f} epochs; held out: {measured}")
        lines += [f"{stage.name}: {warning}" for warning in data.warnings]

"""What the service asks the trainer: each line of standard input is a JSON request, and gets a line as its answer.

It is a process of its own, so the service needs no PyTorch, and can end a check that a run file makes endless.
"""

import json
import math
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from glob import has_magic
from pathlib import Path
from typing import Any, NamedTuple

from curation.cluster.nodes import RayNode
from curation.dataset.versions import Versions
from curation.fetch.input_policy import VARIABLE, Forbidden, InputPolicy, check_weight_files
from curation.fetch.location import expand_braces
from curation.storage.storage import Storage
from model.data.buckets import Bucket, why_not_size
from model.data.shards import DataError, _opened, find_shards, folder_of
from model.errors import ModelDirectoryError
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import (
    ConfigError,
    bad_choice,
    check,
    check_ranks,
    field_and_cause,
    parse_config,
    render,
)
from model.training.run_file.untrusted import BUILT_IN, NotAllowed, confined

_SOURCE = "run file"
_LARGEST_SIZE_MULTIPLE = 64
_CPU_PROCESS_BYTES = 10**9  # a rank that trains a tiny Wan has peaked at 0.7 to 0.9 GiB
_NOTHING_HELD_OUT = (
    "no clip is held out, so there is no held-out loss, and validation videos use training clips; "
    "to change that, set Validation on the dataset's page Balance, and write the shards again"
)
_OTHER_DATA = (
    "this run cannot continue, as its photos or clips have changed since it was trained; "
    "start a new run from its last step on the page Train, which keeps its settings"
)


class _Workers(NamedTuple):
    ranks: int
    cores: int
    has_gpus: bool


def answer(request: dict[str, Any]) -> dict[str, Any]:
    """Return the result of the request's `action`, or its `error`, whether that `is_forbidden`, and its `fault`."""
    arguments = dict(request)
    action: Any = {"check": _check_run, "recipe": _recipe, "fine_tune": _fine_tune}[arguments.pop("action")]
    try:
        return dict(action(**arguments))
    except NotAllowed as error:
        return {"error": f"{_SOURCE}: {error}", "is_forbidden": True}
    except (ConfigError, DataError, ModelDirectoryError, Forbidden, OSError) as error:
        return {"error": str(error), "is_forbidden": _is_forbidden(error), "fault": field_and_cause(error)}
    finally:
        _opened.cache_clear()  # the shards may be written again before the next request


def _is_forbidden(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, Forbidden) or _is_forbidden(error.__cause__))


def _check_run(
    text: str, roots: list[str], datasets: str, folder: str | None, nodes: list[dict[str, float]], ranks: int,
    gpus: bool, estimates: bool = False,
) -> dict[str, Any]:  # fmt: skip
    """Make the run's own checks, but for those that need the model's weights or the worker's memory.

    Args:
        datasets, folder: a relative path is taken from the submitter's `folder` if it is there, else from `datasets`.
        estimates: each stage's memory too, which takes seconds.
    """
    policy, places = InputPolicy(tuple(roots)), []

    def locate(path: str) -> str:
        if not path.startswith("/") and "://" not in path:
            path = path.removeprefix("./")
            path = f"{folder if folder and _is_in(folder, path, policy) else datasets}/{path}"
        places.append(path)
        return path

    config = confined(parse_config(text, _SOURCE), policy, locate)
    check(config, _SOURCE)
    for key, names in BUILT_IN.items():
        if (path := getattr(config.model, key)) not in names and not os.path.exists(path):
            why = "is on a store; copy it into a folder that all nodes share" if "://" in path else "is not there"
            raise bad_choice("start" if key == "start" else "", f"{_SOURCE}: model.{key}", f"{path} {why}")
    for stage in config.stages:
        check_ranks(config, stage, ranks)
    from model.training.ray_launch.on_ray import cores_of_a_rank

    cores = cores_of_a_rank(config, [RayNode("", "", resources) for resources in nodes], ranks, gpus=gpus)
    with _reading_under(policy):
        notes, stages = _describe_data(
            config, _check_model(config), _Workers(ranks, cores, gpus) if estimates else None
        )
        _check_what_is_trained(config)
    return {"text": render(config), "places": _resolved(places), "notes": notes, "cores": cores, "stages": stages}


def _resolved(places: list[str]) -> list[str]:
    """Return what these paths stand for, through braces, globs and links. A shard's folder stands for the shard."""
    found = set()
    for place in set(places):
        for name in expand_braces(place):
            found.add(name)
            if "://" not in name or has_magic(name):
                with suppress(DataError):  # not every path names shards
                    found.update(each if "://" in each else os.path.realpath(each) for each in find_shards([name]))
    return sorted({folder_of(each) if each.endswith(".tar") else each for each in found})


@contextmanager
def _reading_under(policy: InputPolicy) -> Iterator[None]:
    """Open files in the block as the run's own processes will."""
    os.environ[VARIABLE] = policy.dumps()
    try:
        yield
    finally:
        del os.environ[VARIABLE]


def _is_in(folder: str, path: str, policy: InputPolicy) -> bool:
    """Nothing is looked up outside of what may be read."""
    first = os.path.join(folder, path.partition("/")[0])
    with suppress(Forbidden):
        policy.check(first)
        return os.path.exists(first)
    return False


def _check_model(config: TrainConfig) -> int | None:
    """Check the stages and their LoRAs against the model. Returns its `size_multiple`, if that is known."""
    from model.training._adapters import add_adapters
    from model.training._checks import stage_folder
    from model.training.family import family_class

    family = family_class(config.model.family)
    if (model := family.without_weights(config, config.stages[0])) is None:
        return None
    model.check([replace(stage, trainable=".*") for stage in config.stages])  # a user's pattern may never end
    for number, stage in enumerate(config.stages, start=1):
        if stage.lora is not None and stage.lora.start and (fresh := family.without_weights(config, stage)):
            add_adapters(fresh, stage, stage_folder(config, number), config.seed)
    return model.size_multiple


def _check_what_is_trained(config: TrainConfig) -> None:
    """Raise ConfigError if the run's checkpoints and results would refuse it."""
    from model.training._checks import check_resumable, stage_folder
    from model.training._output import is_there
    from model.training.checkpoints.manifest import CheckpointProblem
    from model.training.run import is_done

    for number, stage in enumerate(config.stages, start=1):
        try:
            if is_there(folder := stage_folder(config, number)) and not is_done(config, number):
                check_resumable(config, stage, folder)
        except CheckpointProblem as problem:
            raise ConfigError(_OTHER_DATA if "clipmill train update" in str(problem) else str(problem)) from problem


def _describe_data(
    config: TrainConfig, size_multiple: int | None, workers: _Workers | None
) -> tuple[list[str], list[dict[str, Any]]]:
    """Return a line for each stage and each warning, and each stage's numbers. With `workers`, also its needs.

    Raises:
        ConfigError: a stage has no clips.
    """
    from model.training.family import family_class
    from model.training.stage_data.run_data import RunData
    from model.training.stage_data.samples import stage_data, unused_data
    from model.training.stage_data.stage_shards import held_out_shards

    pinned, lines, stages = RunData(config.output).pinned(config), unused_data(config), []
    family = family_class(config.model.family)
    try:
        held_out = held_out_shards(pinned)
    except (DataError, ValueError) as error:
        raise ConfigError(f"{_SOURCE}: {error}") from error
    for stage in pinned.stages:
        multiple = size_multiple or math.gcd(stage.height, stage.width, _LARGEST_SIZE_MULTIPLE)
        if problem := why_not_size(stage.height, stage.width, multiple):
            raise bad_choice("size", f"{_SOURCE}: stage {stage.name}: size", problem)
        try:
            data = stage_data(
                pinned.data, stage, seed=config.seed, size_multiple=multiple, held_out=held_out,
                motion=family.needs_motion, resample=family.resamples,
            )  # fmt: skip
        except (DataError, ValueError) as error:
            raise ConfigError(f"{_SOURCE}: stage {stage.name}: {error}") from error
        if 1 < (longest := max(each.frames for each in data.buckets)) < stage.frames:
            data.warnings.append(
                f"no clip is long enough for {stage.frames} frames; the longest samples have {longest}"
            )
        epochs = " and ".join(f"{usage.epochs:,.1f}" for usage in data.usage(stage.steps))
        lines.append(f"{stage.name}: {data.summary}; {epochs} epochs")
        lines += [f"{stage.name}: {warning}" for warning in (data.advice, *data.warnings) if warning]
        stages.append(
            {
                "name": stage.name,
                "task": stage.task,
                "trigger_word": stage.trigger_word,
                "start": config.model.start if stage is pinned.stages[0] else "",
                "lora_start": stage.lora.start if stage.lora else "",
                "lora_rank": stage.lora and stage.lora.rank,
                "clips": sum(map(len, data.selections)),
                "left_out": {reason: clips for reason, clips in data.selection.dropped.items() if clips},
                "held_out": len(data.held_out or ()),
                "shapes": [{"frames": b.frames, "width": b.width, "height": b.height} for b in data.buckets],
                "steps": stage.steps,
                "global_batch": stage.global_batch,
                "learning_rate": stage.learning_rate,
                "lacks_captions": stage.task == "text_to_video"
                and stage.uncaptioned == "train"
                and not stage.trigger_word,
                "memory_bytes": None,
                **(_needs(config, stage, data.buckets, workers) if workers else {}),
                "warnings": data.warnings,
            }
        )
    return lines if held_out else [*lines, _NOTHING_HELD_OUT], stages


def _needs(config: TrainConfig, stage: StageConfig, buckets: Sequence[Bucket], workers: _Workers) -> dict[str, int]:
    """Return the bytes that the smallest layout needs, or nothing unless the run starts from a whole model."""
    from model.training.family import family_class
    from model.training.step.layout import H100_TFLOPS, Hardware, choose_layout
    from model.training.tools.validate import disk_bytes, host_bytes

    if config.model.autoencoder != "from start":
        return {}
    costs = family_class(config.model.family).costs_of_folder(Path(config.model.start), stage, buckets)
    if costs is None:
        return {}
    without_room = Hardware((workers.ranks,), 0, workers.cores, H100_TFLOPS if workers.has_gpus else None)
    layout = choose_layout(config, costs, without_room)
    tensors = int(layout.memory.total)
    host = host_bytes(layout) if workers.has_gpus else _CPU_PROCESS_BYTES + tensors
    return {"memory_bytes": tensors, "host_bytes": host, "disk_bytes": sum(disk_bytes(config, layout).values())}


def _fine_tune(
    dataset: str, export: str, hold: str, start: str, roots: list[str], clips: bool, **choices: Any
) -> dict[str, Any]:
    """Return `form_recipe`. Without `clips`, the dataset needs no shards."""
    from model.commands._form_recipe import form_recipe

    policy = InputPolicy(tuple(roots))
    for weights in filter(None, (start, choices["lora"])):
        check_weight_files(weights, policy)
    versions = _written_versions(dataset, export, hold) if clips else None
    with _reading_under(policy):
        made = form_recipe(dataset if clips else None, start, decision=export, update=False, **choices)
    if versions is not None:
        made["text"] = made["text"].replace(f"{dataset}/{versions.export}", f"{dataset}/{versions.folder(hold)}")
    return made


def _written_versions(dataset: str, export: str, hold: str) -> Versions:
    versions = Versions(Storage(dataset), export)
    if not (versions.hold(hold) if hold else versions.newest()):
        raise ConfigError(f"{dataset}/{versions.folder(hold)} has no shards; write them first")
    return versions


def _recipe(dataset: str, export: str, hold: str, size: str, output: str) -> dict[str, Any]:
    """Return `train recipe` with `export` in stage I, and in the later stages too unless they have their own shards."""
    from model.training.tools.recipe import recipe

    options: dict[str, Any] = {"tiny": size == "tiny", "mini": size == "mini", "output": output, "update": False}
    if not hold and not (made := recipe(dataset, {"I": export}, **options)).missing:
        return {"text": made.text, "notes": made.notes, "reasons": made.reasons}
    versions = _written_versions(dataset, export, hold)
    made = recipe(dataset, dict.fromkeys(("I", "II", "III"), export), **options)
    if hold:
        text = made.text.replace(f"{dataset}/{versions.export}", f"{dataset}/{versions.folder(hold)}")
        return {"text": text, "notes": [f"all stages read the version {hold}; their sizes fit the newest shards"]}
    note = f"all stages read {export}, as the decisions `clean` and `finetune` are not both ready"
    return {"text": made.text, "notes": [note, *made.notes], "reasons": made.reasons}


def _answer_all() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the service, whose end closes the input
    with os.fdopen(os.dup(sys.stdout.fileno()), "w") as answers:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # what a library prints is no answer
        for line in sys.stdin:
            print(json.dumps(answer(json.loads(line))), file=answers, flush=True)


if __name__ == "__main__":
    _answer_all()

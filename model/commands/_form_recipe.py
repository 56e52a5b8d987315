"""The run file of the service's page Train: `train recipe --from`, with the keys that a user has set."""

import math
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from curation.dataset.trigger_word import with_trigger
from model.training.run_file.config_file import _MOST_FRAME_BUCKETS, ConfigError, parse_config
from model.training.tools.fine_tune import _recognized, fine_tune
from model.training.tools.trained_models import model_and_loras


class SetKeys(NamedTuple):
    """The keys that the user has set, for every stage. None leaves the recipe's value."""

    width: int | None = None
    height: int | None = None
    frames: int | None = None
    rank: int | None = None
    learning_rate: float | None = None
    fp8: bool = False


def form_recipe(
    dataset: str | None, start: str, keys: SetKeys, *, task: str | None, photos: list[str], trigger_word: str,
    prompts: list[str], lora: str | None, **choices: Any,
) -> dict[str, Any]:  # fmt: skip
    """Return the run file's `text`, the recipe's `notes`, and the `values` that the form shows.

    The form learns from the answer which fields this model has, so it may have sent others. Those are left out.

    Args:
        dataset: None to train on the photos alone.
        choices: of `fine_tune`.

    Raises:
        ConfigError, DataError, ModelDirectoryError: as `fine_tune`.
    """
    family, usual = _recognized(str(model_and_loras(Path(start))[0]))
    task = task or usual.stage.task
    takes_photos = takes_fp8 = family != "svd"
    takes_text = family != "svd" or task == "text_to_video"
    if dataset is None and not takes_photos:
        raise ConfigError("Stable Video Diffusion does not train on photos; choose a model of Wan, or add videos")
    if dataset is None:
        dataset, *photos = photos
        choices["decision"] = None
    if takes_text:
        word = trigger_word.strip()
        choices |= {"trigger_word": word, "prompts": [with_trigger(prompt, word) for prompt in prompts]}
    if lora is not None:
        choices["lora"] = model_and_loras(Path(lora))[1] or lora  # a run's step brings its other expert's
    made = fine_tune(dataset, start, task=task, photos=photos if takes_photos else (), **choices)
    text = _with_keys(made.text, keys._replace(fp8=keys.fp8 and takes_fp8))
    stage = parse_config(text, "run file").stages[0]
    values = {name: getattr(stage, name) for name in ("task", "steps", "width", "height", "frames", "learning_rate")}
    values |= {"rank": stage.lora and stage.lora.rank, "tasks": list(usual.tasks)}
    values |= {"takes_text": takes_text, "takes_photos": takes_photos, "takes_fp8": takes_fp8}
    return {"text": text, "notes": made.notes, "values": values}


def _with_keys(text: str, keys: SetKeys) -> str:
    """The recipe's comments explain its own values, and go with them."""
    if keys == SetKeys():
        return text
    run = yaml.safe_load(text)
    if keys.fp8:
        run["compute"]["fp8_base"] = True
    for stage in run["stages"]:
        if keys.frames is not None:
            stage["frame_buckets"] = _lengths_below(keys.frames, stage)
        if keys.rank is not None and (lora := stage.get("lora")):
            if lora.get("start"):
                raise ConfigError(f"rank: the LoRA to start from has the rank {lora['rank']}, which cannot change")
            lora |= {"rank": keys.rank, "alpha": lora["alpha"] * keys.rank / lora["rank"]}  # at the same scale
        for key in ("width", "height", "frames", "learning_rate"):
            stage[key] = getattr(keys, key) or stage[key]
    return yaml.safe_dump(run, sort_keys=False, allow_unicode=True, width=math.inf)


def _lengths_below(frames: int, stage: dict[str, Any]) -> list[int]:
    """Return the fitted lengths that are shorter, so that the clips which need them are still trained on."""
    fitted = list(stage.get("frame_buckets", ()))
    if stage["task"] in ("text_to_video", "image_to_video"):
        fitted.append(stage["frames"])
    return sorted({length for length in fitted if length < frames}, reverse=True)[-_MOST_FRAME_BUCKETS:]

"""The run file of the service's page Train: `train recipe --from`, with the keys that a user has set."""

from pathlib import Path
from typing import Any

from model.training.run_file.config_file import bad_choice, parse_config
from model.training.tools.fine_tune import _recognized, fine_tune
from model.training.tools.trained_models import model_and_loras

_SHOWN = ("task", "trigger_word", "steps", "width", "height", "frames", "learning_rate")


def form_recipe(
    dataset: str | None, start: str, *, photos: list[str], lora: str | None, **choices: Any
) -> dict[str, Any]:
    """Return the run file's `text`, the recipe's `notes` and `reasons`, and the `values` that the form shows.

    The form learns from the answer which fields this model has, so it may have sent others. Those are left out.

    Args:
        dataset: None to train on the photos alone.
        choices: of `fine_tune`.

    Raises:
        ConfigError, DataError, ModelDirectoryError: as `fine_tune`.
    """
    family, usual = _recognized(str(model_and_loras(Path(start))[0]))
    takes_photos = takes_fp8 = family != "svd"
    takes_text = family != "svd" or usual.stage.task == "text_to_video"
    if dataset is None and not takes_photos:
        cause = "Stable Video Diffusion does not train on photos; choose a model of Wan, or add videos"
        raise bad_choice("start", "start", cause)
    if dataset is None:
        dataset, *photos = photos
        choices["decision"] = None
    if not takes_text:
        choices |= {"trigger_word": None, "prompts": None}
    if not takes_fp8:
        choices["fp8"] = None
    made = fine_tune(dataset, start, photos=photos if takes_photos else (), lora=[lora] if lora else (), **choices)
    config = parse_config(made.text, "run file")
    stage = config.stages[0]
    values = {name: getattr(stage, name) for name in _SHOWN}
    values |= {"rank": stage.lora and stage.lora.rank, "tasks": list(usual.tasks), "fp8": config.compute.fp8_base}
    values |= {"prompts": list(config.saving.validation_prompts)}
    values |= {"takes_text": takes_text, "takes_photos": takes_photos, "takes_fp8": takes_fp8}
    return {"text": made.text, "notes": made.notes, "reasons": made.reasons, "values": values}

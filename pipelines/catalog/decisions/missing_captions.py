"""What to tell a person whose decision keeps clips without a caption, as it does after a manual choice."""

import shlex

from curation.advice import Advised
from curation.data_files import read_yaml
from curation.scorers.captions.kinds import CAPTIONS
from curation.weights.implementations import PROFILES
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import read_migrated

_SMALL_CAPTIONER = "models.roles.caption_spatial=smolvlm2_500m_cautious"


def caption_command(dataset: Dataset, decision: str, *, only_uncaptioned: bool = True) -> list[str]:
    """The command that captions the kept clips that have no caption, or else all kept clips."""
    command = ["clipmill", "score", str(dataset), "--decision", decision]
    if only_uncaptioned:
        command += ["--only", "uncaptioned"]
    return command if _has_captioner(dataset) else [*command, "--set", _SMALL_CAPTIONER]


def missing_captions_note(dataset: Dataset, decision: str, clips: int) -> str:
    """For an export that has left out so many clips."""
    command = shlex.join(caption_command(dataset, decision))
    left_out = "1 kept clip has no caption and is" if clips == 1 else f"{clips} kept clips have no caption and are"
    advice = f"; generate the missing captions with `{command}`, or write them in the dashboard"
    return Advised(f"{left_out} left out", advice, "caption")


def _has_captioner(dataset: Dataset) -> bool:
    try:
        models = read_yaml(read_migrated(dataset.storage, "job.yaml"))["models"]
        roles = {**PROFILES.get(models.get("profile"), {}), **(models.get("roles") or {})}
    except FileNotFoundError, ValueError, KeyError, TypeError, AttributeError:
        return False
    chosen = {role: each.get("implementation") if isinstance(each, dict) else each for role, each in roles.items()}
    return any(chosen.get(f"caption_{kind}") not in (None, "off", False) for kind in CAPTIONS)

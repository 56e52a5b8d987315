"""The models and versions of scores that stored datasets have, and that a new one does not get."""

from collections.abc import Collection
from dataclasses import dataclass


@dataclass(frozen=True)
class Replaced:
    """A model, or a version of a score, that another has replaced.

    Attributes:
        key: where a spec names it.
        name, replacement: its value there, and that of the one to use.
        column: holds its values.
        model: what they record in `<column>_model`. Without a successor, the beginning of that.
        successor: what the replacement records, if both have the same unit and range. A column may then hold both.
            Otherwise new clips get no value, until the old ones are measured again.
    """

    key: str
    name: str | int
    replacement: str | int
    column: str
    model: str
    successor: str | None = None

    @property
    def role(self) -> str:
        """The role, if it is a model."""
        return self.key.rpartition(".")[2]

    @property
    def renewal(self) -> str:
        """The `--set` with which `clipmill score` measures its values again."""
        return f"{self.key}={self.replacement}"

    @property
    def refusal(self) -> str:
        """What a new spec that names it is told."""
        return f"{self.name} is retired; use {self.replacement}"


RETIRED = (
    Replaced("models.roles.flow", "rife", "dis", "motion_flow", "rife"),
    Replaced("models.roles.similarity", "conse", "clip_vit_b32_openai", "embedding", "conse"),
    Replaced("models.roles.aesthetic", "niqe", "live_niqe", "niqe", "niqe"),
    Replaced(
        "models.roles.caption_merge",
        "smollm2_135m",
        "smollm2_135m_bf16",
        "caption_merged",
        "SmolLM2-135M-Instruct.Q4_1_prompt_v2",
        "smollm2_135m_bf16@12fd25f77366_prompt_v2",
    ),
)
PAPER_MOTION = Replaced("scores.versions.motion_coarse", 1, 2, "motion_coarse", "farneback", "motion_coarse@2")
"""It is not retired: the profile `paper` has it, and so do the new clips of a dataset that has it."""
_FAST = "pp_ocr_v6_small_fast"
EARLIER_VERSIONS = (
    PAPER_MOTION,
    *(each for each in RETIRED if each.successor),
    Replaced("scores.versions.inspect", 1, 2, "text_area", _FAST, f"{_FAST}@4"),
    Replaced("scores.versions.inspect", 1, 2, "text_area", f"{_FAST}@2", f"{_FAST}@4"),
    Replaced("scores.versions.inspect", 1, 2, "text_area", f"{_FAST}@3", f"{_FAST}@4"),
    Replaced("scores.versions.inspect", 1, 2, "exposure", "image_quality", "exposure@2"),
    Replaced("scores.versions.sharpness", 1, 2, "sharpness", "image_quality", "sharpness@2"),
    Replaced("scores.versions.block_damage", 1, 2, "block_damage", "fine_detail@1", "block_damage@2"),
    Replaced("scores.versions.copy_signature", 1, 2, "copy_signature", "copy_signature@1", "copy_signature@2"),
)

OF_CLIP = "+clip"
"""Follows the version of a score that is measured on the clip's own frames. Jobs up to 0.12 used those of the source,
which differ a little. Both mean the same, so only `clipmill score --renew` replaces their values."""

CHANGED_ROLES = {
    "offline": ("flow", "aesthetic", "similarity"),
    "small": ("flow", "caption_spatial", "caption_temporal"),
}
"""By profile, the roles for which it had another model."""
_STILL_OFFERED = ("raft_small_400", "smolvlm2_500m")
"""Those of these models that are not retired. A dataset that has one keeps it."""


def retired_implementation(role: str, name: str | None) -> Replaced | None:
    """Return the retired implementation of this name."""
    return next((each for each in RETIRED if each.role == role and each.name == name), None)


def retired_model(model: str) -> Replaced | None:
    """Return the retired implementation that has stored this `_model`, if its values cannot be compared with others."""
    return next((each for each in RETIRED if not each.successor and model.startswith(each.model)), None)


def formerly(model: str) -> str | None:
    """Return what plays a changed role in a dataset with this `_model`: a name, `off`, or None for the profile's."""
    if retired_model(model):
        return "off"
    name = model.partition("@")[0]
    return name if name in _STILL_OFFERED else None


def plain_version(model: str) -> str:
    """Return a version without `OF_CLIP`."""
    return model.replace(OF_CLIP, "")


def earlier_versions(model: str) -> list[str]:
    """Return the models that this one has replaced, and whose values may stand beside its own."""
    return [each.model for each in EARLIER_VERSIONS if each.successor == plain_version(model)]


def mixed_version(models: Collection[str]) -> Replaced | None:
    """Return an earlier version among these models, if they are several versions of one score."""
    models = set(map(plain_version, models))
    for each in EARLIER_VERSIONS:
        versions = {each.successor, *earlier_versions(str(each.successor))}
        if len(models) > 1 and each.model in models and versions.issuperset(models):
            return each
    return None

"""What a plan leaves out, by reason, and the way to get it in."""

from typing import NamedTuple

from curation.plural import plural
from pipelines.trainers.all import TRAINERS
from pipelines.trainers.plan import (
    DELETED,
    MASKED,
    NO_CAPTION,
    NO_SHARED_SIZE,
    TINY,
    TOO_SHORT,
    TOO_SMALL,
    TRIMMED,
    ExportPlan,
    LeftOut,
)

_EXAMPLES = 6


class Fix(NamedTuple):
    """A sentence, and any button that sets a field of the form to a value."""

    words: str = ""
    button: str = ""
    field: str = ""
    value: str = ""


class Group(NamedTuple):
    """The clips that are left out for one reason."""

    reason: str
    clips: int
    seconds: float
    examples: list[LeftOut]
    fix: Fix


def groups(plan: ExportPlan) -> list[Group]:
    """The most footage first. What is only trimmed off the ends of exported clips is no group."""
    by_reason: dict[str, list[LeftOut]] = {}
    for each in plan.left_out:
        if each.reason != TRIMMED:
            by_reason.setdefault(each.reason, []).append(each)
    found = [
        Group(reason.partition(";")[0], len(clips), _seconds(clips), clips[:_EXAMPLES], _fix(plan, reason, clips))
        for reason, clips in by_reason.items()
    ]
    return sorted(found, key=lambda group: -group.seconds)


def trimmed_s(plan: ExportPlan) -> float:
    return _seconds([each for each in plan.left_out if each.reason == TRIMMED])


def _seconds(clips: list[LeftOut]) -> float:
    return sum(each.seconds for each in clips)


def _fix(plan: ExportPlan, reason: str, clips: list[LeftOut]) -> Fix:
    if reason == NO_CAPTION:
        return Fix("Click a clip to type its caption.")
    if reason == DELETED:
        return Fix("To get them back, run the command below with --restore-deleted.")
    if reason == MASKED:
        readers = " and ".join(name for name, trainer in TRAINERS.items() if trainer.reads_masks)
        return Fix(f"Of the trainers here, {readers} do, but not for ltx-video.")
    if reason.startswith(TOO_SHORT):
        return _shorter_length(plan, clips)
    if reason.startswith(TINY):
        return Fix("To export one anyway, click it and press None under Crop.")
    if reason.startswith(NO_SHARED_SIZE) or (reason.startswith(TOO_SMALL) and plan.sizing and plan.sizing.exact):
        return Fix(button="Use as many sizes as needed", field="sizes")
    if reason.startswith(TOO_SMALL):
        return Fix("The model takes no smaller frames.")
    return Fix("Choose that split to export it, into a folder of its own.")


def _shorter_length(plan: ExportPlan, clips: list[LeftOut]) -> Fix:
    """The length that takes all of these clips that last a second."""
    model = plan.model
    assert model is not None
    reached = [model.fitting(int(each.seconds * model.rate_fps)) for each in clips]
    least = model.only_lengths[0] if model.only_lengths else model.rate_fps
    usable = [frames for frames in reached if frames >= least]
    if not usable:
        return Fix("Click a clip to join it with its neighbour, if they are one shot.")
    lengths = ",".join(map(str, sorted({min(usable), *plan.lengths})))
    return Fix(button=f"Add a length of {plural(min(usable), 'frame')}", field="frames", value=lengths)

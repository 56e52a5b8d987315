"""Which scores a clip that is stored still lacks, given the models of a job: those that were off when it was made,
those of another model, and those that failed.

    wanted = measures_of_tasks(tasks)               # what would measure each column
    lacking(clips, wanted)                          # per column, the clips that do not have it from there

What a model has said of a clip stands, also that it cannot take it (`too_small`): asked again it says the same. Where
the failure was not the clip's (`FAILURES`), it is asked again.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import SCORES
from curation.scorers.audio.scorer import MODEL as AUDIO_LEVELS
from curation.scorers.built_in import SCORERS
from curation.scorers.overlays.scorer import WITHOUT_OCR
from curation.scoring.column import Column, all_fields
from curation.scoring.plan import Task, columns_of, inputs_of
from curation.scoring.scorer import INSPECT
from curation.weights.registry import Choice, class_of, stored_versions
from curation.weights.retired import earlier_versions

MOTION = "motion"
"""What plays the role of those columns that need no model."""

FAILURES = (
    *("internal_error", "no_frames", "media_", "server_", "scorer_error", "wrong_type"),
    *("crashed", "out_of_memory", "timeout"),
)
"""How the errors begin that are not the model's answer."""


@dataclass(frozen=True)
class Measure:
    """What measures a column: a role of `curation.weights.implementations.ROLES` or `MOTION`, and its model's name."""

    role: str
    model: str
    inputs: tuple[str, ...] = field(default=(), compare=False)
    """The column is measured again when one of these is."""
    renews: bool = field(default=False, compare=False)
    """The values of the model's earlier versions count as lacking. Otherwise they stay, so that no verdict changes."""
    renews_all: bool = field(default=False, compare=False)
    """A clip that has any other version of one such column lacks all of them, as they come from one decode."""


def measures_of_tasks(tasks: Iterable[Task]) -> dict[str, Measure]:
    """In the order of the tasks, so each column comes after its inputs."""
    found = {}
    for task in tasks:
        for column, model in zip(task.columns, task.models().values(), strict=True):
            role = task.choices[column.role].role if column.role else MOTION if task.stage == INSPECT else ""
            found[column.column] = Measure(role, model, inputs_of(task.scorer, column))
    return found


def read_columns(wanted: Iterable[str]) -> list[str]:
    """The columns of `schema.CLIPS` that `lacking` looks at."""
    return [f"{column}{end}" for column in wanted for end in ("_model", "_error")]


def written_columns(columns: Iterable[str]) -> list[str]:
    """All columns of `schema.CLIPS` that are filled in with these."""
    known = {each.column: each for each in SCORES} | columns_of(SCORERS)
    names = (field.name for each in columns for field in all_fields(known.get(each) or Column(each)))
    return list(dict.fromkeys(names))


def lacking(
    clips: pa.Table, wanted: Mapping[str, Measure], stale: Mapping[str, np.ndarray] | None = None
) -> dict[str, np.ndarray]:
    """Per column of `wanted`, a bool (clips,) that is true where the clip does not have it from that model.

    `stale`: see `pipelines.catalog.verdicts.stale.stale_scores`; these count as lacking too.
    """
    found: dict[str, np.ndarray] = {}
    outdated = _outdated(clips, {column: each.model for column, each in wanted.items() if each.renews_all})
    for column, measure in wanted.items():
        staying = [] if measure.renews else earlier_versions(measure.model)
        if measure.model.endswith(WITHOUT_OCR):  # turning OCR off replaces no better value
            staying += stored_versions(measure.model.removesuffix(WITHOUT_OCR))
        same = pc.is_in(clips[f"{column}_model"], pa.array(stored_versions(measure.model) + staying))
        failed = pc.fill_null(pc.match_substring_regex(clips[f"{column}_error"], f"^({'|'.join(FAILURES)})"), False)
        found[column] = ~np.asarray(same) | np.asarray(failed) | (stale or {}).get(column, False)
        found[column] |= outdated & measure.renews_all
        for name in found.keys() & measure.inputs:
            # Clips that went without the overlay search for lack of OCR keep their other scores when they get it.
            is_new = wanted[name].model.endswith(WITHOUT_OCR) & np.asarray(pc.is_null(clips[f"{name}_model"]))
            found[column] |= found[name] & ~is_new
        if measure.model.startswith(AUDIO_LEVELS):  # a user's scorer may have such a name; its values stay
            found[column] &= np.asarray(pc.fill_null(pc.starts_with(clips[f"{column}_model"], AUDIO_LEVELS), True))
    return found


def _outdated(clips: pa.Table, models: Mapping[str, str]) -> np.ndarray:
    """Return the clips that have one of these columns from another model. One with OCR counts as the one without."""
    found = np.zeros(clips.num_rows, bool)
    for column, model in models.items():
        stored, current = clips[f"{column}_model"], pa.array([model, model.removesuffix(WITHOUT_OCR)])
        if not model.startswith(AUDIO_LEVELS):
            found |= np.asarray(stored.is_valid()) & ~np.asarray(pc.is_in(stored, current))
    return found


def roles_of(columns: Iterable[str], wanted: Mapping[str, Measure], choices: Mapping[str, Choice]) -> set[str]:
    """The roles that must be played so that these columns are filled in."""
    roles = {wanted[column].role for column in columns} - {""}
    if "aesthetic" in roles and class_of(choices["aesthetic"]).takes == "embeddings":
        roles.add("similarity")
    return roles

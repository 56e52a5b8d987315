"""The one place where a job imports users' scorers. Reading a spec or opening a dataset never does."""

import graphlib
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from curation.dataset.migrations import ONCE_FREE
from curation.dataset.schema import CLIPS
from curation.rules.columns import BUILT_IN, DERIVED, RESERVED
from curation.scoring.column import SCORED_ON, TYPES, all_fields
from curation.scoring.custom import Packed, ScorerError, imported
from curation.scoring.plan import by_stage, columns_of, inputs_of
from curation.scoring.scorer import STAGES, Scorer
from curation.weights.packaged import WeightsUnavailable
from pipelines.catalog.dataset import Dataset
from pipelines.errors import Refused
from pipelines.spec import Spec


def with_scorers(spec: Spec, given: Mapping[str, Any] | None = None, only: Collection[str] | None = None) -> Spec:
    """The spec with the code of its `scorers`, checked against the rest of the job. Raises Refused.

    Args:
        given: scorer objects by reference, which need no import.
        only: the references that may be imported, where the spec is a dataset's and not the user's own.
    """
    if spec.has_imported_scorers or not spec.scorers:
        return spec
    stored = _stored_columns(spec)
    taken = {*CLIPS.names, *BUILT_IN, *RESERVED, *STAGES, *spec.concepts, *spec.models.fields, "sources", "writer"}
    taken |= {
        name.lower()
        for name in stored
        if f"{name}_model" not in stored and not name.endswith(("_model", "_error", SCORED_ON))
    }
    custom = {}
    for reference in dict.fromkeys(spec.scorers):
        if only is None or reference in only:
            try:
                scorer = custom[reference] = Packed(
                    given[reference] if given and reference in given else imported(reference)
                )
            except ScorerError as error:
                raise Refused(f"scorers: {reference}: {error}") from None
            names = {scorer.name, *(field.name for column in scorer.columns for field in all_fields(column))}
            if clashes := names & taken - _replaced_names(scorer, custom.values()):
                raise Refused(f"scorers: {reference}: the name {min(clashes)} is taken; choose another")
            taken |= names
    spec = spec.with_imported_scorers(custom)
    try:
        _check(spec, stored if only is not None else ())
    except graphlib.CycleError:
        raise Refused("scorers: they need each other's columns in a circle") from None
    except ValueError as error:
        raise Refused(str(error)) from None
    return spec


def _replaced_names(scorer: Scorer, users: Iterable[Scorer]) -> set[str]:
    """The fields of the built-in audio scores that it gives instead, as it could before these existed."""
    free = set(ONCE_FREE) - columns_of(each for each in users if each is not scorer).keys()
    own = [each for each in scorer.columns if each.name in free and TYPES[each.kind] == CLIPS.field(each.name).type]
    return {field.name for column in own for field in column.fields()}


def not_run(spec: Spec) -> list[str]:
    """A warning for each scorer that a dataset's spec names and the user has not."""
    return [
        f"{name.removeprefix('__main__:')} is not run: it was defined in a script or notebook, so run that again"
        if name.startswith("__main__:")
        else f"{name} is not run, since a dataset cannot ask for code; add --scorer {name}"
        for name in spec.scorers_not_imported()
    ]


def _stored_columns(spec: Spec) -> set[str]:
    try:
        dataset = Dataset(spec.output)
        return {name for part in dataset.part_files("clips")[:1] for name in dataset.part_schema(part).names}
    except OSError, ValueError, ImportError:  # of an output that the preflight will refuse
        return set()


def _check(spec: Spec, stored: Collection[str]) -> None:
    tasks, custom = spec.scoring_tasks(), spec.imported_scorers
    known = {
        *CLIPS.names,
        *stored,
        *(field.name for task in tasks for each in task.columns for field in all_fields(each)),
    }
    for reference, scorer in custom.items():
        for name in {name for column in scorer.columns for name in inputs_of(scorer, column)}:
            if name not in known and (inputs := next((each.reads for each in DERIVED if each.name == name), None)):
                raise ValueError(f"scorers: {reference}: {name} is not stored; compute it from {', '.join(inputs)}")
            if name not in known:
                raise ValueError(f"scorers: {reference}: needs {name}, which is not frames, times, data or a column")
            if off := spec.why_off(name):
                raise ValueError(f"scorers: {reference}: needs {name}, but {off}")
        try:
            for task in tasks:
                if task.scorer is scorer:
                    task.models()
        except WeightsUnavailable as error:
            raise ValueError(f"scorers: {reference}: weights: {error}") from None
    stages = [stage for stage in by_stage(tasks) if stage not in STAGES]
    if not spec.scorers_not_imported() and (unknown := spec.resources.scorers.keys() - stages):
        raise ValueError(f"resources.scorers.{min(unknown)}: no such scorer; the job has {', '.join(stages)}")
    spec.check_rules()

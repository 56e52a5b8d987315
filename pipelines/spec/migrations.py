"""What earlier releases meant by a spec. The catalog's migrations may not import this package."""

from curation.scorers.built_in import SCORERS
from curation.scoring.plan import columns_of
from curation.weights.implementations import LOCAL_CAPTIONER
from curation.weights.registry import Choice, class_of
from pipelines.spec._job import Spec
from pipelines.spec.earlier_job import stored_models


def with_former_reading(spec: Spec) -> Spec:
    """`read_once` is off for a dataset that has captions or answers of the job's models without it, as before 0.7."""
    if spec.models.read_once is not None:
        return spec
    former = spec.model_copy(update={"models": spec.models.model_copy(update={"read_once": False})})
    now, before = spec.choices(), former.choices()
    columns = {
        str(each.role): f"{each.column}_model"
        for each in (*columns_of(SCORERS).values(), *spec.asked_columns())
        if each.role in now and _name_ending(now[each.role]) != _name_ending(before[each.role])
    }
    if not columns:
        return spec
    stored = stored_models(spec, columns, spec.extra_schema())
    return former if any(model.endswith(_name_ending(before[role])) for role, model in stored) else spec


def _name_ending(choice: Choice) -> str:
    """The part of a captioner's name that has the hash of its settings. It is known without the weights."""
    if choice.implementation.loads == LOCAL_CAPTIONER:
        return str(class_of(choice).name_ending(**{**choice.implementation.options, **choice.options}))
    return choice.named or ""

"""A dataset goes on with the models that its scores are from, also where the profile of its job has others by now.

Its clips say which these are. So `job.yaml` keeps what was asked for, and every machine comes to the same answer.
"""

import logging
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache

import pyarrow as pa
import pyarrow.compute as pc

from curation.data_files import read_yaml
from curation.dataset.storage import Storage
from curation.scorers.built_in import SCORERS
from curation.scoring.dependencies import columns_of
from curation.scoring.plan import given_by
from curation.weights.implementations import CHANGED_ROLES, LOCAL_CAPTIONER, SUCCESSORS
from curation.weights.registry import Choice, class_of, formerly
from curation.weights.versions import REVISED
from pipelines.catalog.dataset import Dataset
from pipelines.spec._job import Spec
from pipelines.spec._models import Role
from pipelines.spec._reading import SpecError, parse_spec
from pipelines.spec.earlier_job import earlier_dataset

_COLUMNS = {"aesthetic": "niqe_model", "similarity": "embedding_model", "caption_merge": "caption_merged_model"}
_COLUMNS |= {role: f"{role}_model" for role in ("caption_spatial", "caption_temporal")} | {"flow": "motion_flow_model"}
_COLUMNS |= {each.role: f"{name}_model" for name, each in columns_of(SCORERS).items() if each.role in SUCCESSORS}
_COLUMNS |= {"text": "text_area_model"}
_FORMER_FAST = {"pp_ocr_v6_small_fast": "fast_v1", "pp_ocr_v6_small_fast@2": "fast_v2"}
log = logging.getLogger("clipmill.job")


def with_former_models(spec: Spec) -> Spec:
    """The spec as it is to be run: roles that are left to the profile name the model that the clips of `spec.output`
    have scores of, where the profile had it before or has it with other packages installed. Raises OSError."""
    spec = _with_former_reading(_with_fast_version(with_text_detector(spec)))
    spec = _with_score_versions(spec)
    asked = spec.models.roles
    left = [
        role
        for role, choice in spec.models.choices().items()
        if asked.get(role, Role()).implementation is None
        if choice.implementation.name in SUCCESSORS.get(role, ()) or role in CHANGED_ROLES.get(spec.models.profile, ())
    ]
    if not left:
        return spec
    roles = {
        role: asked.get(role, Role()).model_copy(update={"implementation": former})
        for role, model in _models(Dataset(earlier_dataset(spec)), left)
        if (former := formerly(role, model) or next(filter(model.startswith, SUCCESSORS.get(role, ())), None))
    }
    return spec.model_copy(update={"models": spec.models.model_copy(update={"roles": asked | roles})})


def with_text_detector(spec: Spec) -> Spec:
    """The spec with a name in place of `auto`: the detector of the job in `spec.output`, else the profile's."""
    if spec.scores.text.implementation != "auto":
        return spec
    name = spec.choices()["text"].implementation.name
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, SpecError):  # `open_output` names what is wrong
        job = read_yaml(Storage(earlier_dataset(spec)).read("job.yaml"))
        stored = parse_spec(job, "job.yaml").scores.text.implementation
        name = name if stored in ("off", "auto") else stored
    return _with_text(spec, name)


def _with_score_versions(spec: Spec) -> Spec:
    """Return the spec with the dataset's version of each score in place of `auto`."""
    measured = given_by(spec.scoring_tasks())
    columns = {name: f"{name}_model" for name, asked in spec.scores.versions if asked == "auto" and name in measured}
    stored = {}
    for column, model in _models(Dataset(earlier_dataset(spec)), list(columns), columns):
        stored[column] = 1 if model == REVISED[column] else 2
    versions = spec.scores.versions.model_copy(update=stored)
    return spec.model_copy(update={"scores": spec.scores.model_copy(update={"versions": versions})})


def _with_former_reading(spec: Spec) -> Spec:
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
    stored = _models(Dataset(earlier_dataset(spec)), list(columns), columns, spec.extra_schema())
    return former if any(model.endswith(_name_ending(before[role])) for role, model in stored) else spec


def _name_ending(choice: Choice) -> str:
    """The part of a captioner's name that has the hash of its settings. It is known without the weights."""
    if choice.implementation.loads == LOCAL_CAPTIONER:
        return str(class_of(choice).name_ending(**{**choice.implementation.options, **choice.options}))
    return choice.named or ""


def _with_fast_version(spec: Spec) -> Spec:
    """`fast` means the version that the dataset has scores of."""
    if spec.scores.text.implementation != "fast":
        return spec
    stored = list(_models(Dataset(earlier_dataset(spec)), ["text"]))
    former = next((name for model, name in _FORMER_FAST.items() if ("text", model) in stored), None)
    if former == "fast_v1":
        _point_out_small_print(spec.output)
    return _with_text(spec, former) if former else spec


@cache  # once is enough
def _point_out_small_print(dataset: str) -> None:
    command = shlex.join(["clipmill", "score", dataset, "--set", "scores.text=fast_v3"])
    log.warning("this dataset keeps its text detector, which misses dense small text; to measure again: %s", command)


def _with_text(spec: Spec, name: str) -> Spec:
    text = spec.scores.text.model_copy(update={"implementation": name})
    return spec.model_copy(update={"scores": spec.scores.model_copy(update={"text": text})})


def _models(
    dataset: Dataset, roles: list[str], columns: Mapping[str, str] = _COLUMNS, schema: pa.Schema | None = None
) -> Iterator[tuple[str, str]]:
    """These roles with the model of the first clip that has a score of one."""
    for name in dataset.part_files("clips"):
        if not roles:
            return
        clips = dataset.clip_part(name, [columns[role] for role in roles], schema)
        found = {role: pc.drop_null(clips[columns[role]]) for role in roles}
        yield from ((role, models[0].as_py()) for role, models in found.items() if len(models))
        roles = [role for role, models in found.items() if not len(models)]

"""A dataset goes on with the models that its scores are from, also where the profile of its job has others by now.

Its clips say which these are. So `job.yaml` keeps what was asked for, and every machine comes to the same answer.
A retired model cannot run. Its values stay, and `curation.weights.retired` says what new clips get.
"""

import shlex
from contextlib import suppress

from curation.data_files import read_yaml
from curation.scorers.built_in import SCORERS
from curation.scoring.plan import columns_of
from curation.storage.storage import Storage
from curation.weights.implementations import SUCCESSORS
from curation.weights.retired import CHANGED_ROLES, PAPER_MOTION, RETIRED, formerly, plain_version
from pipelines.catalog.migrations.run import read_migrated
from pipelines.spec._job import Spec
from pipelines.spec._models import Role
from pipelines.spec._reading import SpecError, parse_spec
from pipelines.spec.earlier_job import earlier_dataset, stored_models
from pipelines.spec.migrations import with_former_reading

_COLUMNS = {"aesthetic": "niqe_model", "similarity": "embedding_model"}
_COLUMNS |= {role: f"{role}_model" for role in ("caption_spatial", "caption_temporal")} | {"flow": "motion_flow_model"}
_COLUMNS |= {each.role: f"{name}_model" for name, each in columns_of(SCORERS).items() if each.role in SUCCESSORS}


def with_former_models(spec: Spec) -> Spec:
    """The spec as it is to be run: roles that are left to the profile name the model that the clips of `spec.output`
    have scores of, where the profile had it before or has it with other packages installed, or are off where that
    model is retired. Raises OSError."""
    spec = with_former_reading(_with_motion_version(with_text_detector(spec)))
    asked = spec.models.roles
    left = [
        role
        for role, choice in spec.models.choices().items()
        if asked.get(role, Role()).implementation is None
        if choice.implementation.name in SUCCESSORS.get(role, ()) or role in CHANGED_ROLES.get(spec.models.profile, ())
    ]
    left += [each.role for each in spec.retired() if not each.successor and each.role not in left]
    if not left:
        return spec
    roles = {
        role: asked.get(role, Role()).model_copy(update={"implementation": former})
        for role, model in stored_models(spec, {role: _COLUMNS[role] for role in left})
        if (former := formerly(model) or next(filter(model.startswith, SUCCESSORS.get(role, ())), None))
    }
    return spec.model_copy(update={"models": spec.models.model_copy(update={"roles": asked | roles})})


def with_text_detector(spec: Spec) -> Spec:
    """The spec with a name in place of `auto`: the detector of the job in `spec.output`, else the profile's."""
    if spec.scores.text.implementation != "auto":
        return spec
    name = spec.choices()["text"].implementation.name
    if (stored := _stored_spec(spec)) and stored.scores.text.implementation not in ("off", "auto"):
        name = stored.scores.text.implementation
    text = spec.scores.text.model_copy(update={"implementation": name})
    return spec.model_copy(update={"scores": spec.scores.model_copy(update={"text": text})})


def newly_named_retired(spec: Spec) -> list[str]:
    """Return a fault for each retired model that the spec names, unless the job in `spec.output` names it too."""
    if not spec.retired():
        return []
    stored = _stored_spec(spec)
    accepted = stored.retired() if stored else []
    return [f"{each.key}: {each.refusal}" for each in spec.retired() if each not in accepted]


def retired_role_warnings(asked: Spec, running: Spec) -> list[str]:
    """Return a line for each role that `with_former_models` has turned off."""
    off = asked.models.choices().keys() - running.models.choices().keys()
    return [
        f"{each.key}: this dataset's {each.name} is retired, so its values stay and new clips get none. To measure "
        f"all clips with {each.replacement}, which can change verdicts, run "
        f"`clipmill score {shlex.quote(asked.output)} --set {shlex.quote(each.renewal)}`"
        for each in RETIRED
        if each.role in off
    ]


def _stored_spec(spec: Spec) -> Spec | None:
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, SpecError):  # `open_output` names what is wrong
        return parse_spec(read_yaml(read_migrated(Storage(earlier_dataset(spec)), "job.yaml")), "job.yaml")
    return None


def _with_motion_version(spec: Spec) -> Spec:
    """Return the spec with the dataset's version of `motion.coarse` in place of `auto`."""
    if spec.scores.versions.motion_coarse != "auto" or spec.scores.motion == "off":
        return spec
    stored = dict(stored_models(spec, {"motion": "motion_coarse_model"}))
    if not stored:
        return spec
    version = 1 if plain_version(stored["motion"]) == PAPER_MOTION.model else 2
    versions = spec.scores.versions.model_copy(update={"motion_coarse": version})
    return spec.model_copy(update={"scores": spec.scores.model_copy(update={"versions": versions})})

"""Changes to a spec, as `--set KEY=VALUE` writes them; and what `clipmill score` makes of the spec of a dataset."""

import os
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from curation import data_files
from curation.dataset.parts import NAME as PARTS
from curation.fetch.location import local_path
from curation.fetch.passwords import remember_spec
from curation.rules.rules import RULE_KEYS
from curation.storage.storage import Storage
from curation.weights.registry import Choice
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.migrations.run import FORMAT_FILE, read_migrated
from pipelines.errors import Refused
from pipelines.spec import chat_keys
from pipelines.spec._job import Spec
from pipelines.spec._models import Chat, Models, Role, fields_by_name
from pipelines.spec._reading import SpecError, parse_spec, read_yaml_text

_BESIDE_A_JOB = ("sources", "clips", PARTS, FORMAT_FILE)
_SECTIONS = ("scores", "models", "resources", "scorers")


@dataclass(frozen=True)
class Scoring:
    """What `clipmill score` is told beside the dataset: its options `--set`, `--decision` and `--only`."""

    changes: tuple[str, ...] = ()
    decision: str | None = None
    only: str | None = None

    def arguments(self) -> list[str]:
        """The options again."""
        named = {"decision": self.decision, "only": self.only}
        options = [f"--{name}={value}" for name, value in named.items() if value]
        return [*(f"--set={change}" for change in self.changes), *options]


def stored_job(dataset: str) -> dict[str, Any]:
    """The data in a dataset's `job.yaml`. Raises SpecError."""
    where = f"{dataset.rstrip('/')}/job.yaml"
    try:
        data = read_yaml_text(read_migrated(Storage(dataset), "job.yaml"), where)
    except FileNotFoundError:
        raise SpecError(f"{dataset} is not a dataset: it has no job.yaml") from None
    except (OSError, ValueError, ImportError) as error:
        raise SpecError(f"{where}: cannot be read ({error})") from None
    if not isinstance(data, dict):
        raise SpecError(f"{where}: is not a job spec")
    return data


def write_job(storage: Storage, spec: Spec) -> None:
    """Write a dataset's `job.yaml`. It has passwords only while it is the one place that can keep an earlier job's."""
    is_only_copy = False
    with suppress(SpecError):
        is_only_copy = not remember_spec(stored_job(storage.root), replaces=False)
    storage.write("job.yaml", spec.as_yaml(passwords=is_only_copy).encode())


def resolve(dataset: str, changes: tuple[str, ...]) -> Spec:
    """The job of a dataset with these changes. Raises SpecError."""
    data = stored_job(dataset)
    if any(change.partition("=")[0].strip() == "models.profile" for change in changes):
        _forget_roles_off(data)
    for change in changes:
        if change.partition("=")[0].partition(".")[0].strip() not in _SECTIONS:
            raise SpecError(f"--set {change}: here only keys of {', '.join(_SECTIONS)} can be set")
        before = data.get("scorers", [])
        apply(data, change)
        if isinstance(before, list) and (named := named_scorers([change])):  # added: the dataset keeps its columns
            short = {each.rpartition(":")[2] for each in named}  # a scorer may have moved to another module
            kept = [each for each in before if each in named or str(each).rpartition(":")[2] not in short]
            data["scorers"] = kept + [each for each in named if each not in kept]
    data["output"] = dataset
    return parse_spec(data, f"{dataset.rstrip('/')}/job.yaml")


def _forget_roles_off(job: dict[str, Any]) -> None:
    """Who names a profile asks for all of its roles, also for those that an earlier command has turned off."""
    with suppress(KeyError, TypeError, AttributeError):  # `parse_spec` names what is wrong with the job
        roles = job["models"]["roles"]
        job["models"]["roles"] = {name: role for name, role in roles.items() if role["implementation"] != "off"}


def job_models(dataset: Dataset) -> dict[str, Choice]:
    """The models of a dataset's job, by role; none for a dataset without a job. Raises DatasetError."""
    if not dataset.storage.exists("job.yaml"):
        return {}
    try:
        models = Models.model_validate(stored_job(dataset.storage.url()).get("models") or {})
        check_server(models)
        return models.choices()
    except (SpecError, ValueError) as error:
        raise DatasetError(
            f"{dataset}/job.yaml: its models cannot be used ({error}); --no-piece-captions does without them"
        ) from None


def roles_turned_off(spec: Spec) -> list[str]:
    """The roles that the job in `spec.output` has and this spec turns off, if its models differ in nothing else.

    A spec that says nothing of models turns none off: its `--profile` is more likely forgotten.
    """
    if "models" not in spec.model_fields_set:
        return []
    try:
        before = Models.model_validate(stored_job(spec.output).get("models") or {})
    except SpecError, ValueError:  # no job, or `open_output` names what is wrong with it
        return []
    theirs, ours = before.choices(), spec.models.choices()
    is_rest_same = all(theirs.get(role) == choice for role, choice in ours.items())
    if not is_rest_same or before.near_duplicates != spec.models.near_duplicates:
        return []
    return [role for role in theirs if role not in ours]


def allow_named_key(spec: Spec, changes: Iterable[str], dataset: str | None) -> None:
    """Let the spec's key go to its chat servers from now on, if it was the user who has named them.

    Args:
        dataset: whose `job.yaml` the spec is, but for these changes. None if all of the spec is the user's.
    """
    chat = spec.models.chat
    if chat is None:
        return
    if dataset is None or _names_server_and_key(changes, chat) or _has_allowed_chat(dataset):
        chat_keys.allow(chat.key_pairs())
    check_server(spec.models)


def check_server(models: Models) -> None:
    """Raise SpecError for a chat server without a key that only a dataset names. One with a key is refused later."""
    if models.chat and models.chat.key is None and (refusal := chat_keys.refusal_of_frames(models.chat.urls)):
        raise SpecError(f"models.chat: {refusal}")


def _names_server_and_key(changes: Iterable[str], chat: Chat) -> bool:
    data: dict[str, Any] = {}
    for change in changes:
        apply(data, change)
    named = (data.get("models") or {}).get("chat") or {}
    return "base_url" in named and ("key" in named or chat.key is None)


def _has_allowed_chat(dataset: str) -> bool:
    """In the user's own dataset, the server can move without the key being named again."""
    try:
        stored = Chat.model_validate(stored_job(dataset)["models"]["chat"])
    except SpecError, ValueError, KeyError, TypeError:
        return False
    return stored.key_pairs() <= chat_keys.allowed()


def dataset_of(spec_file: str) -> str | None:
    """Return the dataset of which this file is the `job.yaml`, if there is one."""
    path = local_path(spec_file)
    folder, _, name = (spec_file if path is None else os.path.realpath(path)).rpartition("/")
    is_stored = name.lower() == "job.yaml" and any(map(Storage(folder or "/").exists, _BESIDE_A_JOB))
    return folder if is_stored else None


def named_scorers(changes: Iterable[str]) -> list[str]:
    """The scorers that the changes themselves name. Raises SpecError."""
    named = []
    for change in changes:
        data: dict[str, Any] = {}
        apply(data, change)
        value = data.get("scorers") or []
        named += [str(each) for each in (value if isinstance(value, list) else [value])]
    return named


def apply(data: dict[str, Any], change: str) -> None:
    """Put `a.b=value` into the data; the value is read as YAML."""
    path, equals, value = change.partition("=")
    if not equals:
        raise SpecError(f"--set {change}: write KEY=VALUE")
    *sections, key = _keys(path.strip())
    for depth, section in enumerate(sections, 1):
        if sections[:depth] == ["models", "fields"]:  # `default`, or a list of names, can be added to
            data[section] = fields_by_name(data.get(section))
        if data.get(section) is None:  # not there, or with all of its keys commented out
            data[section] = {}
        below = data[section]
        if not isinstance(below, dict):
            raise SpecError(f"--set {change}: {section} is not a section of the spec")
        data = below
    try:
        data[key] = data_files.read_yaml(value, aliases=False)
    except ValueError as error:
        raise SpecError(f"--set {change}: {error}") from None


def _keys(path: str) -> list[str]:
    """The parts of a.b.c; a score's name is one, though it has a dot: decision.rules.motion.coarse.min has four."""
    parts = path.split(".")
    for section in (["gates"], ["decision", "rules"]):
        name = parts[len(section) :]
        if parts[: len(section)] == section and len(name) > 1:
            key = [name.pop()] if name[-1] in (*RULE_KEYS, "keep", "drop") else []
            return [*section, ".".join(name), *key]
    return parts


# ----------------------------------------------------------------------------------------------------------------------
# `--add`: more inputs for an existing dataset, with the settings in its `job.yaml`.


def adding_to(dataset: str, uris: Sequence[str], scorers: Collection[str]) -> dict[str, Any]:
    """The data of the dataset's spec, with these inputs to be added; without any, with its own.

    Args:
        scorers: those that the user has named. A dataset's own files never decide which code is run.

    Raises:
        SpecError: there is no such dataset, or it has a scorer that is not named.
    """
    data = stored_job(dataset)
    short = {each.rpartition(":")[2] for each in scorers}  # a scorer may have moved to another module
    if missing := [each for each in data.get("scorers") or () if str(each).rpartition(":")[2] not in short]:
        raise SpecError(f"{dataset} has scores of {missing[0]}; to run it on the new videos, name it with --scorer")
    inputs = data.get("input", {}) | ({"uris": list(uris)} if uris else {})
    return data | {"input": inputs, "output": dataset, "scorers": list(scorers)}


# ----------------------------------------------------------------------------------------------------------------------
# A dataset keeps its concepts, whichever spec is run on it or merged into it.


def with_stored_concepts(spec: Spec) -> Spec:
    """Return the spec with the concepts that the dataset in `spec.output` has. Raises Refused."""
    try:
        stored = [resolve(spec.output, ())] if stored_job(spec.output).get("concepts") else []
    except SpecError:  # there is no job, or `open_output` names what is wrong with it
        return spec
    return with_concepts_of(spec, stored)


def with_concepts_of(spec: Spec, others: Iterable[Spec]) -> Spec:
    """Return the spec with the concepts that only the others have, and with their embedding model if it has none.

    Raises:
        Refused: the spec turns the embeddings off.
    """
    for other in others:
        models = spec.models
        if other.embedded_concepts() and "similarity" not in {*models.roles, *spec.choices()}:
            named = other.choices()["similarity"].implementation.name
            role = other.models.roles.get("similarity", Role()).model_copy(update={"implementation": named})
            models = models.model_copy(update={"roles": models.roles | {"similarity": role}})
        spec = spec.model_copy(update={"concepts": other.concepts | spec.concepts, "models": models})
    try:
        spec.check_concepts()
    except ValueError as error:
        raise Refused(str(error)) from None
    return spec

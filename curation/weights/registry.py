"""Which implementation plays which role in a job: chosen, looked for, and loaded.

Models are found or refused before work starts. A profile chooses an implementation for each role
(implementations.py). A job mixes them role by role.

For the pipeline:

    choices = choose("offline", {"flow": {"implementation": "raft_large", "weights": "/models/raft.pth"}})
    for report in check(choices): ...           # preflight: report.problem is None, or one line with the way out
    scorer = load(choices["flow"], device="cuda")   # an object with .name and the role's method (see each module)

A role that a profile has no model for is absent from `choices`, and `NO_MODEL` says why.
"""

import gc
import importlib
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from curation.weights._implementation import Implementation, Weights
from curation.weights.implementations import IMPLEMENTATIONS, PROFILES, ROLES, SUCCESSORS
from curation.weights.packaged import PackagedWeights, WeightsUnavailable, file_sha256
from curation.weights.remote import HubWeights, LocalWeights, is_hub_name
from curation.weights.retired import plain_version, retired_implementation


@dataclass(frozen=True)
class Choice:
    """An implementation with the weights that this job uses, and the batch where the job gives one.

    `options` and `named`: more keyword arguments, and the name to record, of a model that no weights here make.
    """

    implementation: Implementation
    weights: tuple[Weights, ...]
    batch: int | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    named: str | None = None

    @property
    def role(self) -> str:
        """The role it plays."""
        return self.implementation.role


@dataclass(frozen=True)
class Report:
    """What `check` found for one role: `problem` is None when every file is there and is the right one."""

    role: str
    implementation: str
    weights: tuple[Weights, ...]
    found: tuple[Path | None, ...]
    problem: str | None


_KEYS = ("implementation", "weights", "revision", "batch")


def choose(profile: str, overrides: Mapping[str, Mapping[str, Any]] | None = None) -> dict[str, Choice]:
    """The choice for every role that the profile, or an override, has a model for.

    Args:
        profile: one of PROFILES; `off` has no models but those of the overrides.
        overrides: per role: `implementation` (a name from IMPLEMENTATIONS, or `off`), `weights` (a path that replaces
            the published ones; the first where there are several), `revision` (of a hub repository), `batch` (items per
            call of the network).

    Raises:
        ValueError: an unknown profile, role, implementation or key; the message lists the known ones.
    """
    if profile not in PROFILES and profile != "off":
        raise ValueError(f"no profile is called {profile!r}; known: {', '.join(PROFILES)}")
    asked: dict[str, dict[str, Any]] = {
        role: {"implementation": name} for role, name in PROFILES.get(profile, {}).items()
    }
    for role, (packaged, published) in SUCCESSORS.items():
        default = asked.get(role) == {"implementation": packaged} and "weights" not in (overrides or {}).get(role, {})
        if default and not is_present(IMPLEMENTATIONS[role][packaged].weights[0]):
            asked[role] = {"implementation": published}
    for role, wanted in (overrides or {}).items():
        if role not in ROLES:
            raise ValueError(f"no role is called {role!r}; known: {', '.join(ROLES)}")
        for key in wanted:
            if key not in _KEYS:
                raise ValueError(f"{role}: unknown key {key!r}; known: {', '.join(_KEYS)}")
        asked[role] = {**asked.get(role, {}), **wanted}
        if "weights" in wanted and (family := [each for each in IMPLEMENTATIONS[role].values() if each.family]):
            asked[role].setdefault("implementation", family[0].name)
        if "implementation" not in asked[role]:
            raise ValueError(
                f"{role}: profile {profile} has no model for it; name an implementation: "
                f"{', '.join(IMPLEMENTATIONS[role])}"
            )
    chosen = {role: _choice(role, wanted) for role, wanted in asked.items() if wanted["implementation"] != "off"}
    if "transcript" in chosen and "speech" not in chosen:
        if "speech" in asked:
            raise ValueError("transcript: it runs only where there is speech, so the role speech cannot be off")
        chosen["speech"] = _choice("speech", {"implementation": "silero_vad"})
    return chosen


def is_present(weights: Weights) -> bool:
    try:
        weights.locate()
    except WeightsUnavailable:
        return False
    return True


def _choice(role: str, wanted: Mapping[str, Any]) -> Choice:
    name = wanted["implementation"]
    if retired := retired_implementation(role, name):
        raise ValueError(f"{role}: {retired.refusal}")
    if name not in IMPLEMENTATIONS[role]:
        raise ValueError(
            f"{role}: no implementation is called {name!r}; known: {', '.join(IMPLEMENTATIONS[role])}, off"
        )
    implementation = IMPLEMENTATIONS[role][name]
    chosen = implementation.weights
    if not chosen and "weights" in wanted:
        raise ValueError(f"{role}: {name} has no weights of its own")
    if "weights" in wanted and implementation.family:
        implementation, chosen = _of_family(implementation, wanted["weights"], wanted.get("revision", "main"))
    elif "weights" in wanted:
        chosen = (LocalWeights(wanted["weights"], implementation.local_files), *chosen[1:])
    elif "revision" in wanted:
        if not any(isinstance(each, HubWeights) for each in chosen):
            raise ValueError(f"{role}: {name} does not come from the hub, so it has no revision")
        other: dict[str, Any] = {"revision": wanted["revision"], "sha256": "", "file": None}
        chosen = tuple(replace(each, **other) if isinstance(each, HubWeights) else each for each in chosen)
    batch = wanted.get("batch")
    if batch is not None and not implementation.batched:
        raise ValueError(f"{role}: {name} has no batch")
    return Choice(implementation, chosen, batch)


def _of_family(default: Implementation, given: str, revision: str) -> tuple[Implementation, tuple[Weights, ...]]:
    """The model of the same family at a hub name or in a folder."""
    (published,) = default.weights
    if isinstance(published, HubWeights) and is_hub_name(given):
        return replace(default, name=given), (HubWeights(given, published.files, None, "see its model card", revision),)
    return replace(default, name=default.family), (LocalWeights(given, default.local_files),)


def check(choices: Mapping[str, Choice]) -> list[Report]:
    """Look for every file of every choice, and compare checksums. Nothing is loaded or downloaded."""
    reports = []
    similarity = choices["similarity"].implementation.name if "similarity" in choices else "off"
    for role, choice in choices.items():
        found: list[Path | None] = []
        problems = []
        works_on = choice.implementation.works_on
        if works_on and similarity not in works_on:
            name, wanted = choice.implementation.name, " or ".join(works_on)
            problems.append(f"{role}: {name} reads the embeddings of {wanted}; models.roles.similarity is {similarity}")
        for each in choice.weights:
            try:
                found.append(each.path())
            except WeightsUnavailable as error:
                found.append(None)
                problems.append(f"{role}: {choice.implementation.name}: {error}{_way_out(choice, each)}")
        problem = "; ".join(dict.fromkeys(problems)) or None  # a package may carry several of the files
        reports.append(Report(role, choice.implementation.name, choice.weights, tuple(found), problem))
    return reports


def _way_out(choice: Choice, each: Weights) -> str:
    if isinstance(each, PackagedWeights) or (getattr(each, "package", None) and is_present(each)):
        return ""  # the message says already how to replace the file
    if not choice.implementation.weights:
        return "; check models.captioner.model"
    if isinstance(each, LocalWeights):
        return f"; correct models.roles.{choice.role}"
    if choice.implementation.name not in IMPLEMENTATIONS[choice.role]:
        return f"; unset HF_HUB_OFFLINE, or name a folder in models.roles.{choice.role}"
    revision = ""
    if isinstance(each, HubWeights) and each not in choice.implementation.weights:
        revision = f" --revision {shlex.quote(str(each.revision))}"
    setting = f"models.roles.{choice.role}: {{implementation: {choice.implementation.name}, weights: PATH}}"
    path = f", or name a path ({setting})" if len(choice.weights) == 1 else ""
    return (
        f"; run: clipmill models pull --role {choice.role} --implementation {choice.implementation.name}{revision}"
        f"{path}, or turn the role off"
    )


def load(choice: Choice, *, device: str = "cpu", **options: Any) -> Any:
    """Build the object that plays the role. See the class for its methods.

    Its `name`, which is recorded with every score, says which weights these are: packaged ones are known by the name of
    the implementation, all others add the commit on the hub, or the beginning of the file's SHA-256.

    Raises:
        WeightsUnavailable: a file is missing or is not the expected one.
    """
    implementation = choice.implementation
    paths = [each.path() for each in choice.weights]
    arguments: dict[str, Any] = {**implementation.options, **choice.options, **options}
    if choice.batch is not None:
        arguments["batch"] = choice.batch
    with _without_collections():
        made, name = class_of(choice), _versioned(choice)
        has_name = hasattr(made, "name")  # that of the one file which packages carry
        if name and not has_name:
            arguments["name"] = name
        model = made(weights=paths, device=device if implementation.gpu else "cpu", **arguments)
    if name and has_name:
        model.name = name_of(choice)
    return model


@contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the garbage collector, which takes a third of the time of importing torch and a model's library."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def class_of(choice: Choice) -> Any:
    """The class that `load` makes an object of."""
    module, name = choice.implementation.loads.split(":")
    return getattr(importlib.import_module(module), name)


def name_of(choice: Choice) -> str:
    """The `name` that `load` would give the object, without loading the network.

    Raises:
        WeightsUnavailable: as `load`.
    """
    made = class_of(choice)
    name = _versioned(choice) or getattr(made, "name", None) or choice.weights[0].path().stem
    ending = getattr(made, "name_ending", "")
    return f"{name}{ending(**{**choice.implementation.options, **choice.options}) if callable(ending) else ending}"


def _versioned(choice: Choice) -> str | None:
    """The implementation with the version of its first weights that do not come with a package; None without any."""
    if choice.named is not None:
        return choice.named
    for each in choice.weights:
        if not (isinstance(each, PackagedWeights) or getattr(each, "package", None)):
            return f"{choice.implementation.name}@{each.version(each.path())}"
    return None


# ----------------------------------------------------------------------------------------------------------------------
# The versions of scores and detectors whose weights come with this package.

HASH_DIGITS = 8

_CROP_AREA = "crop_area@14+436b1202+ada48d64"
_STILL_VALID = {
    "camera_network": "camera_network+0194e005",
    "camera_network+418cfa2c": "camera_network@2+418cfa2c",
    "continuity@2": "continuity@6",
    "continuity@3": "continuity@6",
    "continuity@4": "continuity@6",
    "continuity@5": "continuity@6",
    "picture_area@1": "picture_area@3",
    "picture_area@2": "picture_area@3",
    "crop_area@5+979224b2+2c336996": _CROP_AREA,
    "crop_area@6+979224b2+2c336996": _CROP_AREA,
    "crop_area@7+979224b2+ada48d64": _CROP_AREA,
    "crop_area@8+979224b2+ada48d64": _CROP_AREA,
    "crop_area@9+979224b2+ada48d64": _CROP_AREA,
    "crop_area@10+979224b2+ada48d64": _CROP_AREA,
    "crop_area@11+979224b2+ada48d64": _CROP_AREA,
    "crop_area@12+436b1202+ada48d64": _CROP_AREA,
    "crop_area@13+436b1202+ada48d64": _CROP_AREA,
    "shared_jitter": "camera_path",
    "shared_jitter@2": "camera_path",
}
"""Versions that a release stored, and today's that they count as, since each value has the same meaning.
Measuring them again would change verdicts unasked."""
_KEEP_THEIR_SCALE = ("camera_network", "continuity", "crop_area")
"""Scorers whose later versions are more accurate, and mean the same by each value."""


def with_hashes(name: str, *weights: Path) -> str:
    """The name with the beginning of each file's SHA-256, so that other weights are another version."""
    return "+".join([name, *(file_sha256(file)[:HASH_DIGITS] for file in weights)])


def full_version(stored: str) -> str:
    """A value of a `_model` column as it would be written today, but without `OF_CLIP`."""
    return plain_version(_STILL_VALID.get(stored, stored))


def have_one_scale(versions: Iterable[str]) -> bool:
    """Whether a threshold means the same for the scores of all these versions."""
    names = {re.split("[@+]", version)[0] for version in versions}
    return len(names) == 1 and names.issubset(_KEEP_THEIR_SCALE)


def stored_versions(version: str) -> list[str]:
    """Every value of a `_model` column that means this version."""
    plain = plain_version(version)
    return [*{version, plain}, *(short for short, full in _STILL_VALID.items() if full == plain)]

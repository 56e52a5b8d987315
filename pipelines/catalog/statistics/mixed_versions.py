"""Warn of filters on a score that the clips have in several versions, as after an addition or a merge."""

import shlex
from collections.abc import Collection, Iterable, Iterator

from curation.advice import Advised
from curation.weights.retired import EARLIER_VERSIONS, Replaced, mixed_version, plain_version
from pipelines.catalog.scores.snapshot import Snapshot


def mixed_version_warnings(scores: Snapshot, filtered: Collection[str], dataset: str) -> list[str]:
    """Return a line for each mixed score among the named ones. Scores that were read already cost nothing."""
    warnings: list[str] = []
    for name, version, earlier, total in _mixed(scores, filtered):
        fact = f"{name} has an earlier version in {earlier:,} of {total:,} clips, so its filter treats them differently"
        command = shlex.join(_command(dataset, [version]))
        warnings.append(Advised(fact, f"; to give all clips the newer one, run `{command}`", "unify"))
    return warnings


def unifying_command(scores: Snapshot, dataset: str) -> list[str]:
    """Return the command that gives all clips the newer version of each mixed score."""
    return _command(dataset, [version for _, version, _, _ in _mixed(scores, scores.measured)])


def _command(dataset: str, versions: Iterable[Replaced]) -> list[str]:
    command = ["clipmill", "score", dataset]
    for version in versions:
        command += ["--set", version.renewal]
    return command


def _mixed(scores: Snapshot, names: Collection[str]) -> Iterator[tuple[str, Replaced, int, int]]:
    """Yield each mixed score's name and earlier version, how many clips lack the newest, and how many have any."""
    columns = {each.column for each in EARLIER_VERSIONS}
    for score in scores.known:
        if score.column not in columns or score.name not in names:
            continue
        models = scores.provenance(scores.score(score.name)).models
        if version := mixed_version(models):
            earlier = sum(count for model, count in models.items() if plain_version(model) != version.successor)
            yield score.name, version, earlier, models.total()

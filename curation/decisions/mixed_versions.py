"""Warn of filters on a score that the clips have in both of its versions, as after an interrupted `clipmill score`."""

import shlex
from collections.abc import Collection, Iterator

from curation.advice import Advised
from curation.decisions.by_part import Scores
from curation.weights.versions import REVISED, second_version


def mixed_version_warnings(scores: Scores, filtered: Collection[str], dataset: str) -> list[str]:
    """Return a line for each mixed score among the named ones. Scores that were read already cost nothing."""
    warnings: list[str] = []
    for name, column, first, second in _mixed(scores, filtered):
        fact = (
            f"{name} has version 1 in {first:,} of {first + second:,} clips and version 2 in the rest, "
            "so its filter treats them differently"
        )
        command = shlex.join(_command(dataset, [column]))
        warnings.append(Advised(fact, f"; to give all clips the newer one, run `{command}`", "unify"))
    return warnings


def unifying_command(scores: Scores, dataset: str) -> list[str]:
    """Return the command that gives all clips the newer version of each mixed score."""
    return _command(dataset, [column for _, column, _, _ in _mixed(scores, scores.measured)])


def _command(dataset: str, columns: list[str]) -> list[str]:
    command = ["clipmill", "score", dataset]
    for column in columns:
        command += ["--set", f"scores.versions.{column}=2"]
    return command


def _mixed(scores: Scores, names: Collection[str]) -> Iterator[tuple[str, str, int, int]]:
    """Yield the name and column of each mixed score, and how many clips have each version."""
    for score in scores.known:
        if score.column not in REVISED or score.name not in names:
            continue
        models = scores.provenance(scores.score(score.name)).models
        first, second = models[REVISED[score.column]], models[second_version(score.column)]
        if first and second:
            yield score.name, score.column, first, second

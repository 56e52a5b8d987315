"""Warn of filters on a score that the clips have in both of its versions, as after an interrupted `clipmill score`."""

import shlex
from collections.abc import Collection

from curation.decisions.by_part import Scores
from curation.weights.versions import REVISED, second_version


def mixed_version_warnings(scores: Scores, filtered: Collection[str], dataset: str) -> list[str]:
    """Return a line for each mixed score among the named ones. Scores that were read already cost nothing."""
    warnings = []
    for score in scores.known:
        if score.column not in REVISED or score.name not in filtered:
            continue
        models = scores.provenance(scores.score(score.name)).models
        first, second = models[REVISED[score.column]], models[second_version(score.column)]
        if first and second:
            command = shlex.join(["clipmill", "score", dataset, "--set", f"scores.versions.{score.column}=2"])
            warnings.append(
                f"{score.name} has version 1 in {first:,} of {first + second:,} clips and version 2 in the rest, "
                f"so its filter treats them differently; to give all clips the newer one, run `{command}`"
            )
    return warnings

"""`--add`: more inputs for an existing dataset, with the settings in its `job.yaml`."""

from collections.abc import Collection, Sequence
from typing import Any

from pipelines.spec._reading import SpecError
from pipelines.spec.changes import stored_job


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

"""The filters of a job's decision as it was saved last, which a person may have changed since the job ran."""

from curation.dataset.schema import BY_HAND
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError, read_decision
from pipelines.job.spec import Spec
from pipelines.job.store.lowered_minimum import read_lowered


def saved_rules(dataset: Dataset, name: str) -> dict[str, object] | None:
    """The rules of a decision as it was made last, which may be others than the job's; None without one."""
    try:
        saved = read_decision(dataset, name)
    except DatasetError:
        return None
    # Saving adds the manual choices as they are by then.
    rules = {score: entry["rule"] for score, entry in saved["rules"].items() if score != BY_HAND.name}
    return rules | {"crop": saved.get("crop", "off")}


def with_saved_filters(spec: Spec, dataset: Dataset) -> Spec:
    """Return the spec with the filters that its decision was last saved with, such as in the dashboard.

    That holds while short shots are added, unless the user has given the job other filters too.
    """
    lowered = read_lowered(dataset.storage)
    if lowered is None or lowered.decision != spec.decision.model_dump(mode="json"):
        return spec
    rules = saved_rules(dataset, spec.decision.name)
    if rules is None or not read_decision(dataset, spec.decision.name)["clips"]["candidates"]:
        return spec  # a decision on no clip has lost the rules on scores that nothing had
    return spec.model_copy(update={"decision": spec.decision.model_copy(update={"rules": rules})})

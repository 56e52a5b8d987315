"""What must be right before work starts. Everything that is not, is one line and exit code 2."""

from curation.weights.fetch import fetch_missing, fetched
from curation.weights.packaged import WeightsUnavailable
from curation.weights.published import TRANSNETV2
from curation.weights.registry import check
from pipelines.job.errors import Refused
from pipelines.job.execution.pools import STAGES, Pool, Pools, plan_pools
from pipelines.job.spec import Spec
from pipelines.job.store.output import check_space, locked, open_output, traceless

__all__ = [
    "STAGES",
    "Pool",
    "Pools",
    "Refused",
    "check_space",
    "check_weights",
    "locked",
    "open_output",
    "plan_pools",
    "traceless",
]


def check_weights(spec: Spec, fetch: bool = False) -> None:
    """Refuse a job whose models have no weights here, naming each role, its file, and the command that gets it.

    Args:
        fetch: download what is missing first.
    """
    if fetch and (unavailable := fetch_missing(spec.choices())):
        raise Refused("; ".join(unavailable))
    problems = []
    for report in check(spec.choices()):
        if report.problem is not None and report.role == "text":
            problems.append(f"scores.{report.problem}; or set scores.text to off")
        elif report.problem is not None:
            problems.append(f"models.{report.problem}")
    if problems:
        raise Refused("; ".join(problems))
    if spec.models.chat is not None:
        from curation.scorers.captions.chat import problem  # brings the decoders

        if said := problem(spec.choices()):
            raise Refused(said)
    if spec.cuts.detector == "transnetv2":
        try:
            fetched(TRANSNETV2) if fetch else TRANSNETV2.path()
        except WeightsUnavailable as error:
            raise Refused(f"cuts.detector: {error}; or set cuts.detector to cascade") from None

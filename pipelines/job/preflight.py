"""What must be right before work starts. Everything that is not, is one line and exit code 2."""

import os

from curation.fetch.input_policy import Forbidden, InputPolicy, check_weight_files, from_environment
from curation.weights.fetch import fetch_missing, fetched
from curation.weights.packaged import WeightsUnavailable
from curation.weights.published import TRANSNETV2
from curation.weights.registry import check
from curation.weights.remote import HubWeights, LocalWeights, UrlWeights
from pipelines.errors import Refused
from pipelines.spec import Spec
from pipelines.spec.former_models import newly_named_retired


def check_weights_allowed(spec: Spec, policy: InputPolicy) -> None:
    """Refuse a job of the service that names weights outside the allowed inputs."""
    for role, choice in spec.choices().items():
        for weights in choice.weights:
            if isinstance(weights, LocalWeights):
                try:
                    check_weight_files(os.path.expanduser(weights.at), policy)
                except Forbidden as error:
                    raise Refused(f"models.roles.{role}: {error}; the operator can add it with --input") from None


def check_weights(spec: Spec, fetch: bool = False, *, may_lack_downloads: bool = False) -> None:
    """Refuse a job whose models have no weights here, naming each role, its file, and the command that gets it.

    Args:
        fetch: download what is missing first.
        may_lack_downloads: accept what is missing if the job can download it when it starts.
    """
    if retired := newly_named_retired(spec):
        raise Refused("; ".join(retired))
    if policy := from_environment():
        check_weights_allowed(spec, policy)
    if fetch and (unavailable := fetch_missing(spec.choices())):
        raise Refused("; ".join(unavailable))
    problems = []
    for report in check(spec.choices()):
        lacking = [each for each, path in zip(report.weights, report.found, strict=True) if path is None]
        if may_lack_downloads and lacking and all(isinstance(each, HubWeights | UrlWeights) for each in lacking):
            continue
        if report.problem is not None and report.role in ("text", "checks"):
            problems.append(f"scores.{report.problem}; or set scores.{report.role} to off")
        elif report.problem is not None:
            problems.append(f"models.{report.problem}")
    if problems:
        raise Refused("; ".join(problems))
    if spec.models.chat is not None:
        from curation.scorers.captions.chat import problem  # brings the decoders

        if said := problem(spec.choices()):
            raise Refused(said)
    if spec.cuts.detector == "transnetv2" and not may_lack_downloads:
        try:
            fetched(TRANSNETV2) if fetch else TRANSNETV2.path()
        except WeightsUnavailable as error:
            raise Refused(f"cuts.detector: {error}; or set cuts.detector to cascade") from None

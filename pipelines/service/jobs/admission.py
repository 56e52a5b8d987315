"""The checks that a spec passes before it is queued. Each raises JobError."""

import os
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from curation.fetch.input_policy import Forbidden, InputPolicy
from curation.fetch.location import local_path
from curation.fetch.passwords import lacking_in_spec
from curation.scoring.custom import installed
from curation.storage.storage import Storage
from pipelines.errors import Refused
from pipelines.job.cluster.ray_jobs import RayJobs, RayUnreachable
from pipelines.job.preflight import check_weights, check_weights_allowed
from pipelines.job.resources.admission import admit, least_cpus
from pipelines.job.resources.demands import demands_of, gpus_set_for, scoring_pools, with_footprints
from pipelines.job.resources.nodes import nodes_of
from pipelines.service.jobs.record import is_job_id
from pipelines.service.jobs.store import JobError
from pipelines.spec import Spec


class Needs(NamedTuple):
    """What a job must have to itself."""

    cpus: float
    gpus: float = 0.0


def job_name(output: str, root: Storage, source: str = "spec") -> str:
    """The name of the folder that a spec's output means. Raises JobError(422)."""
    name = output.rstrip("/")
    for base in (root.url(), root.root.rstrip("/")):
        name = name.removeprefix(base.rstrip("/") + "/")
    if not is_job_id(name):
        allowed = "use up to 100 of A-Z, a-z, 0-9, and - _ . without spaces, and begin with a letter or digit"
        said = f"{output!r} is not a name for a job and its folder; {allowed}"
        raise JobError(422, f"{source}: output: {said}", {"output": said})
    if root.is_local and os.path.islink(root.path(name)):
        raise JobError(409, f"output {name} is a link; choose another")
    return name


def check_models(spec: Spec, policy: InputPolicy) -> None:
    try:
        check_weights_allowed(spec, policy)
    except Refused as error:
        raise JobError(403, f"spec: {error}", {"models.roles": str(error)}) from None
    if spec.models.chat is not None:  # it is sent pictures and a key of this cluster: only whom the operator named
        try:
            for url in spec.models.chat.urls:
                replace(policy, web=False).check(url)
        except Forbidden as error:
            raise JobError(403, f"spec: models.chat.base_url: {error}", {"models.chat": str(error)}) from None


def check_scorers(named: Collection[str], allowed: Collection[str]) -> None:
    """A scorer is code, so only the operator can offer one. Nothing is imported here."""
    offered = [*installed(), *allowed] if named else []
    for reference in named:
        if reference not in offered:
            said = f"{reference} is not offered by this service (it offers: {', '.join(offered) or 'none'}); "
            said += "its operator can install it, or name it with --allow-scorer"
            raise JobError(403, f"spec: scorers: {said}", {"scorers": said})


def check_passwords(data: Any) -> None:
    """Refuse a spec's data with a hidden password: this account may know that password from another user's job."""
    if isinstance(data, Mapping) and (lacking := lacking_in_spec(data)):
        said = f"{lacking[0]} has *** in place of its password; give the URL with the password"
        raise JobError(422, f"spec: input.uris: {said}", {"input.uris": said})


def check_inputs(spec: Spec, policy: InputPolicy) -> None:
    check_passwords({"input": spec.input.model_dump(mode="json", include={"uris"})})
    for uri in spec.input.uris:
        try:
            policy.check(uri)
        except Forbidden as error:
            raise JobError(403, f"spec: input.uris: {error}", {"input.uris": str(error)}) from None
        path = local_path(uri)
        if path is not None and path.startswith("/") and not set(path) & set("*?[") and not os.path.exists(path):
            said = f"{uri}: no such file or folder"
            raise JobError(422, f"spec: input.uris: {said}", {"input.uris": said})


def live_nodes(ray: RayJobs) -> Sequence[Mapping[str, float]]:
    try:
        return ray.nodes()
    except RayUnreachable as error:
        raise JobError(503, f"the cluster is down, the job was not taken; submit it again later: {error}") from None


def least_needs_of(spec: Spec, ray: RayJobs) -> Needs:
    """Return what a job needs at least. Raises JobError if it could not run on this cluster even alone."""
    tasks = spec.scoring_tasks()
    try:
        check_weights(spec, may_lack_downloads=True)
        nodes = nodes_of(live_nodes(ray))
        pools = admit(spec, tasks, nodes)
    except Refused as error:
        raise JobError(422, f"spec: {error}") from None
    placed, _ = with_footprints(spec, tasks, pools, sum(len(node.gpus) for node in nodes))
    scoring = list(scoring_pools(placed).values())
    gpus = max(gpus_set_for(scoring), int(any(pool.footprint for pool in scoring)))  # models can share a GPU
    return Needs(least_cpus(demands_of(spec, tasks, pools)), gpus)

"""The claims of the jobs on a cluster. They are kept in Ray's key-value store, so they need no service."""

import json
import time
import uuid
from itertools import count

from ray.experimental import internal_kv as store
from ray.util import placement_group_table

from pipelines.job.resources.groups import Group
from pipelines.job.resources.share import Claim, Need

_NAMESPACE, _PREFIX = b"clipmill", "claim/"
_SILENT_S = 20.0  # then a claim is that of a driver that was killed. Should it be alive, it announces it again


class Claims:
    """One job's view of all claims. `key` names its own, and keys sort by the jobs' arrival."""

    def __init__(self) -> None:
        self.key = f"{_PREFIX}{time.time_ns():020d}-{uuid.uuid4().hex[:8]}"
        self._beats = count()
        self._heard: dict[str, tuple[bytes, float]] = {}  # each value, and when it was first seen on our own clock

    def exchange(self, claim: Claim) -> dict[str, Claim]:
        """Announce this job's claim, and return those of all running jobs in their order of arrival."""
        announced = json.dumps(
            {"beat": next(self._beats), "cpus": claim.cpus, "gpus": claim.gpus, "owner": claim.owner}
        )
        store._internal_kv_put(self.key, announced, namespace=_NAMESPACE)
        claims, heard = {self.key: claim}, {}
        for key in {each.decode() for each in store._internal_kv_list(_PREFIX, namespace=_NAMESPACE)} - {self.key}:
            if (value := store._internal_kv_get(key, namespace=_NAMESPACE)) is None:
                continue
            before, since = self._heard.get(key, (None, 0.0))
            heard[key] = value, since if value == before else time.monotonic()
            if time.monotonic() - heard[key][1] > _SILENT_S:
                store._internal_kv_del(key, namespace=_NAMESPACE)
            else:
                data = json.loads(value)
                claims[key] = Claim(Need(*data["cpus"]), Need(*data["gpus"]), data["owner"])
        self._heard = heard
        return dict(sorted(claims.items()))

    def withdraw(self) -> None:
        """Leave this job's share to the others."""
        store._internal_kv_del(self.key, namespace=_NAMESPACE)


def placement_groups() -> dict[str, Group]:
    """Return the groups that hold resources or wait for them, in the same order for every job."""
    groups = {}
    for name, group in sorted(placement_group_table().items()):
        bundles = list(group["bundles"].values())
        if group["state"] == "CREATED":
            groups[name] = Group(bundles, frozenset(group["bundles_to_node_id"].values()))
        elif group["state"] in ("PENDING", "RESCHEDULING"):
            groups[name] = Group(bundles)
    return groups

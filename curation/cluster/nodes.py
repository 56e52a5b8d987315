"""A node as Ray describes it, and what its check has found. This module does not import Ray."""

from collections.abc import Mapping
from typing import NamedTuple


class RayNode(NamedTuple):
    """A live node as Ray describes it. One that `is_draining` is about to be shut down."""

    id: str
    host: str
    resources: Mapping[str, float]
    free_cpus: float = 0.0
    is_draining: bool = False
    free_gpus: float = 0.0

    @property
    def cpus(self) -> float:
        return self.resources.get("CPU", 0.0)

    @property
    def gpus(self) -> float:
        return self.resources.get("GPU", 0.0)


class Finding(NamedTuple):
    """The result of a node's check. Each problem is a line with the cause and the cure.

    Attributes:
        anything: why it can do no work at all.
        storing: why it cannot read or write the dataset. It can still run models.
        reading: why it cannot read the inputs.
        clock: its time, in seconds since 1970.
    """

    anything: str | None = None
    storing: str | None = None
    reading: str | None = None
    clock: float | None = None

    @property
    def problem(self) -> str | None:
        return self.anything or self.storing or self.reading

"""The Ray actor that reserves a GPU, so that the job can choose which models share it.

Ray packs fractions of GPUs by its own rules, and knows nothing of their memory. So one actor holds the whole GPU, and
the models' actors go to its node with its `CUDA_VISIBLE_DEVICES`.
"""

import math
import os
import threading
from typing import NamedTuple

import ray

from curation import gpu


class Reserved(NamedTuple):
    """A GPU as its node knows it. Its memory is infinite where the NVIDIA driver does not tell."""

    node: str
    devices: str
    memory_gb: float


class CardHolder:
    """It does no work."""

    def describe(self) -> Reserved:
        """The GPU that Ray has given it."""
        node = str(ray.get_runtime_context().get_node_id())
        memory_gb = min(gpu.memory_bytes(), default=math.inf) / 1e9
        return Reserved(node, os.environ.get("CUDA_VISIBLE_DEVICES", ""), memory_gb)

    def hold(self) -> None:
        """Never returns, so that the call fails when the actor or its node is lost."""
        threading.Event().wait()

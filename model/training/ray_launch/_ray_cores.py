"""The cores that a rank asks Ray for: its own, and one for each decoding process."""

from collections.abc import Sequence
from dataclasses import replace

from curation.cluster.nodes import RayNode
from model.training.run_file.config import TrainConfig, auto_keys, data_of
from model.training.step.layout import AT_MOST_WORKERS, decoders_for

_UNSEEN_NODE_CORES = 8  # for each GPU of a node that the autoscaler has yet to start; nearly all have as many


def with_cores(config: TrainConfig, nodes: Sequence[RayNode], ranks: int, *, gpus: bool) -> tuple[TrainConfig, int]:
    """Return the run with `data.workers` fitted to the nodes if it was `auto`, and the cores of each rank.

    A rank asks for no more than the nodes can give to all, or it would wait for ever.
    """
    room = _cores_per_gpu(nodes) if gpus else _cores_per_rank(nodes, ranks)
    if gpus and "workers" in auto_keys(config):
        auto = tuple(AT_MOST_WORKERS if key == "workers" else key for key in config.auto)
        config = replace(config, data=replace(config.data, workers=decoders_for(room)), auto=auto)
    decoders = max(data_of(config.data, stage).workers for stage in config.stages)
    return config, max(1, min(room, 1 + decoders))


def _cores_per_gpu(nodes: Sequence[RayNode]) -> int:
    """One core of each node stays free, for whatever else runs there."""
    return min((int((node.cpus - 1) // node.gpus) for node in nodes if node.gpus), default=_UNSEEN_NODE_CORES)


def _cores_per_rank(nodes: Sequence[RayNode], ranks: int) -> int:
    cores = 1
    while sum(node.cpus // (cores + 1) for node in nodes) >= ranks:
        cores += 1
    return cores

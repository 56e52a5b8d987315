"""The nodes of the Ray that is connected."""

import socket
from collections.abc import Callable
from typing import Any

import ray
from ray._private import state  # it alone tells each node's free resources, and which nodes are draining
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from curation.cluster.nodes import RayNode

_CONNECT_S = 3.0


def live_nodes() -> list[RayNode]:
    """Ask Ray for its nodes."""
    free, draining = state.available_resources_per_node(), state.state.get_draining_nodes()
    nodes = []
    for node in ray.nodes():
        if node["Alive"]:
            name, resources = node["NodeID"], node["Resources"]
            free_cpus, free_gpus = (free.get(name, resources).get(key, 0.0) for key in ("CPU", "GPU"))
            nodes.append(RayNode(name, node["NodeManagerHostname"], resources, free_cpus, name in draining, free_gpus))
    return nodes


def has_unnoticed_loss() -> bool:
    """Return whether a node that Ray takes for alive cannot be reached. Ray needs up to a minute to notice that."""
    try:
        for node in ray.nodes():
            if node["Alive"]:
                socket.create_connection((node["NodeManagerAddress"], node["NodeManagerPort"]), _CONNECT_S).close()
    except OSError:
        return True
    return False


def this_node() -> str:
    """Return the ID of the node that this process runs on."""
    return str(ray.get_runtime_context().get_node_id())


def pinned_to(node: str) -> dict[str, Any]:
    """Return the options that put a task or actor on this node, or fail it if the node is lost."""
    return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False)}


def ask_node(node: str, function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function on this node, however busy it is. Returns the reference to its result."""
    return ray.remote(num_cpus=0, max_retries=0, **pinned_to(node))(function).remote(*arguments)

"""The command's variables that its processes get on Ray. They otherwise have only those of their node."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import ray
from ray.train.v2._internal.constants import ENV_VARS_TO_PROPAGATE
from torch._inductor.runtime.cache_dir_utils import default_cache_dir

from curation.environment import in_environment

_PREFIXES = ("NCCL_", "TORCH_NCCL_", "TORCHINDUCTOR_")
_CACHE = "TORCHINDUCTOR_CACHE_DIR"
_ADDRESS = "RAY_ADDRESS"


def forwarded_variables() -> dict[str, str]:
    """Return the settings of NCCL and of the compiler, without those that describe only this host."""
    variables = {name: value for name, value in os.environ.items() if name.startswith(_PREFIXES)}
    variables.pop("NCCL_HOSTID", None)
    if variables.get(_CACHE) == default_cache_dir():  # importing torch's compiler has set it, and not the user
        del variables[_CACHE]
    return variables


@contextmanager
def naming_the_cluster() -> Iterator[None]:
    """Give Ray Train's actors their cluster's address.

    Without it, one of them asks the newest Ray on its machine for the run, and ends the ranks if that is another.
    """
    ENV_VARS_TO_PROPAGATE.add(_ADDRESS)
    with in_environment(_ADDRESS, ray.get_runtime_context().gcs_address):
        yield

"""The command's variables that its ranks get on Ray. They otherwise have only those of their node."""

import os

from torch._inductor.runtime.cache_dir_utils import default_cache_dir

_PREFIXES = ("NCCL_", "TORCH_NCCL_", "TORCHINDUCTOR_")
_CACHE = "TORCHINDUCTOR_CACHE_DIR"


def forwarded_variables() -> dict[str, str]:
    """Return the settings of NCCL and of the compiler, without those that describe only this host."""
    variables = {name: value for name, value in os.environ.items() if name.startswith(_PREFIXES)}
    variables.pop("NCCL_HOSTID", None)
    if variables.get(_CACHE) == default_cache_dir():  # importing torch's compiler has set it, and not the user
        del variables[_CACHE]
    return variables

"""NCCL locks the memory that InfiniBand and RoCE read. Under a low limit it fails, and does not fall back to TCP."""

import logging
import os
import resource
import socket
from pathlib import Path

log = logging.getLogger("clipmill.train")
_DEVICES = Path("/dev/infiniband")
_AMPLE_BYTES = 2**30  # far above the defaults of systemd and of containers, which are 8 MiB or less


def allow_locked_memory() -> None:
    """Raise the limit as far as this process may, and warn if that is too low for the host's RDMA device.

    It is no refusal, because a process with CAP_IPC_LOCK is exempt from the limit.
    """
    if not _DEVICES.is_dir() or os.environ.get("NCCL_IB_DISABLE") == "1":
        return
    _, most = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (most, most))
    is_low = most != resource.RLIM_INFINITY and most < _AMPLE_BYTES
    if is_low and os.environ.get("LOCAL_RANK", "0") == "0":
        log.warning(
            "%s has an RDMA device, but allows only %d KiB of locked memory, so NCCL may fail to register memory. "
            "Set LimitMEMLOCK=infinity for the service that starts the ranks (Docker: --ulimit memlock=-1), "
            "or NCCL_IB_DISABLE=1 to use TCP",
            socket.gethostname(), most // 1024,
        )  # fmt: skip

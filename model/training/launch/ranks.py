"""Process groups and devices: one process alone, or what torchrun (or Ray Train) has started."""

import logging
import os
import resource
import socket
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

from curation.environment import in_environment
from model._device import default_device
from model.training._groups import Ranks, forget_groups
from model.training.launch.network import (
    LOOPBACK,
    allow_many_sockets,
    check_ports,
    listen_for_ranks,
    on_loopback,
    store_on_loopback,
)
from model.training.launch.torchrun import fresh_prefix, is_under_torchrun

_TIMEOUT = timedelta(minutes=30)


@contextmanager
def process_group(*, threads: int, cpu: bool = False) -> Iterator[Ranks]:
    """Join the group that torchrun (or Ray Train) describes in the environment, or make one of this process alone.

    It is gloo's, also on GPUs. NCCL starts with a stage's mesh, when the run has a record and is watched for hangs.

    Args:
        cpu: leave the GPUs alone.
    """
    is_local = _is_on_one_machine() and not dist.is_initialized()  # of somebody else's group, the hosts are not known
    with on_loopback() if is_local else nullcontext(), _group(threads, cpu) as ranks:
        yield ranks


def _is_on_one_machine() -> bool:
    return int(os.environ.get("LOCAL_WORLD_SIZE", "1")) >= int(os.environ.get("WORLD_SIZE", "1"))


@contextmanager
def _group(threads: int, cpu: bool) -> Iterator[Ranks]:
    # The lowest torch that we support lacks its successor, and every rank would print this at every start.
    warnings.filterwarnings("ignore", message=".*all_gather_into_tensor` is deprecated")
    allow_many_sockets()
    if threads:
        torch.set_num_threads(threads)
    device = torch.device("cpu") if cpu else default_device(int(os.environ.get("LOCAL_RANK", "0")))
    cuda = device.type == "cuda"
    if cuda:
        torch.cuda.set_device(device)
    torch.set_float32_matmul_precision("high" if cuda else "highest")
    made = not dist.is_initialized()
    if made:
        if int(os.environ.get("WORLD_SIZE", "1")) > 1:
            _join()
        else:
            dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    world = dist.get_world_size()
    if cuda and world > 1:
        allow_locked_memory()
    try:
        yield Ranks(
            rank=dist.get_rank(),
            world=world,
            local_world=int(os.environ.get("LOCAL_WORLD_SIZE", "1")) if world > 1 else 1,
            device=device,
            control=dist.new_group(backend="gloo"),
        )
    except Exception:
        made = made and world == 1  # destroying a group can wait for collective operations that will never finish
        raise
    finally:
        if made:
            forget_groups()
            dist.destroy_process_group()


def _join() -> None:
    """Form the group that the environment describes."""
    store, rank, world = _rendezvous()
    store.set_timeout(_TIMEOUT)
    store = dist.PrefixStore("clipmill", store)  # torchrun keeps its own keys there
    if is_under_torchrun():
        store = dist.PrefixStore(fresh_prefix(store, rank, world), store)
    if not _is_on_one_machine():
        listen_for_ranks(store, rank, world, os.environ["MASTER_ADDR"])
        check_ports(store, rank, world)
    dist.init_process_group("gloo", store=store, rank=rank, world_size=world, timeout=_TIMEOUT)


def _rendezvous() -> tuple[dist.Store, int, int]:
    """Return the ranks' store, this rank and their number. The first rank serves the store, unless torchrun does."""
    if not _is_on_one_machine() or os.environ.get("TORCHELASTIC_USE_AGENT_STORE") == "True":
        return next(dist.rendezvous("env://", timeout=_TIMEOUT))
    # It must live until the rendezvous has its own reference to the server.
    _server = store_on_loopback(int(os.environ["MASTER_PORT"])) if os.environ["RANK"] == "0" else None
    with in_environment("MASTER_ADDR", LOOPBACK):
        return next(dist.rendezvous("env://", timeout=_TIMEOUT))


# ----------------------------------------------------------------------------------------------------------------------
# NCCL locks the memory that InfiniBand and RoCE read. Under a low limit it fails, and does not fall back to TCP.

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

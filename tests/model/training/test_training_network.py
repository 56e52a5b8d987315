"""What ranks need of their hosts: open ports, locked memory, and the command's settings of NCCL."""

import os
import pickle
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import torch.distributed as dist
from torch._inductor.runtime.cache_dir_utils import default_cache_dir

from model.training._groups import backend_for
from model.training.launch import ranks as _rdma
from model.training.launch.failures import describe, is_permanent
from model.training.launch.network import (
    Endpoint,
    HostUnreachable,
    PortProbe,
    check_ports,
    listening_address,
    raise_if_blocked,
)
from model.training.launch.ranks import _TIMEOUT, process_group
from model.training.ray_launch._ray_driver import forwarded_variables


def test_ranks_that_reach_each_other_pass_the_check(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    store = dist.HashStore()
    with ThreadPoolExecutor(3) as ranks:
        list(ranks.map(check_ports, [store] * 3, range(3), [3] * 3))
    assert b"127.0.0.1" in store.get("endpoint/2")


def test_a_closed_port_is_named_with_its_host_and_the_range_to_open(monkeypatch, nobody):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    closed = Endpoint("worker", "localhost", int(nobody.partition(":")[2]))
    with closing(PortProbe()) as probe, pytest.raises(HostUnreachable, match="32768-60999") as raised:
        raise_if_blocked([None, probe.connect([probe.listen(), None, closed])])
    error = pickle.loads(pickle.dumps(raised.value))  # as Ray hands it to the driver
    assert f"cannot reach worker (localhost) on TCP port {closed.port}" in describe(error)
    assert error.host == "worker"
    assert not is_permanent(error)


@pytest.mark.parametrize(
    ("has_device", "most", "warns"), [(True, 2**23, True), (True, resource.RLIM_INFINITY, False), (False, 2**23, False)]
)
def test_too_little_locked_memory_for_an_rdma_device_is_named(tmp_path, monkeypatch, caplog, has_device, most, warns):
    limits = {resource.RLIMIT_MEMLOCK: (2**16, most)}
    monkeypatch.setattr(_rdma, "_DEVICES", tmp_path if has_device else tmp_path / "none")
    monkeypatch.setattr(resource, "getrlimit", limits.get)
    monkeypatch.setattr(resource, "setrlimit", limits.__setitem__)
    _rdma.allow_locked_memory()
    assert ("LimitMEMLOCK=infinity" in caplog.text) == warns
    assert (limits[resource.RLIMIT_MEMLOCK] == (most, most)) == has_device


def test_ranks_on_ray_get_the_users_settings_and_not_those_of_the_drivers_host(monkeypatch):
    wanted = {"NCCL_DEBUG": "INFO", "TORCH_NCCL_DESYNC_DEBUG": "1", "TORCHINDUCTOR_CACHE_DIR": "/shared/inductor"}
    for name, value in wanted.items():
        monkeypatch.setenv(name, value)
    assert wanted.items() <= forwarded_variables().items()
    local = {"NCCL_HOSTID": "head", "TORCHINDUCTOR_CACHE_DIR": default_cache_dir(), "CUDA_VISIBLE_DEVICES": ""}
    for name, value in local.items():
        monkeypatch.setenv(name, value)
    assert not local.keys() & forwarded_variables().keys()


def test_the_groups_of_replicas_on_gpus_get_the_timeout_of_the_run():
    assert dist.distributed_c10d._get_default_timeout(dist.Backend(backend_for("cuda"))) == _TIMEOUT


def test_ranks_on_one_machine_use_loopback_and_hand_that_to_no_later_run(monkeypatch):
    monkeypatch.delenv("NCCL_SOCKET_IFNAME", raising=False)
    with process_group(threads=0, cpu=True):
        assert listening_address()[1] == "127.0.0.1"
        assert "NCCL_SOCKET_IFNAME" in os.environ
    assert "NCCL_SOCKET_IFNAME" not in forwarded_variables()

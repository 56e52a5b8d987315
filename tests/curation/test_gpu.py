"""Finding GPUs, and saying why torch cannot use one."""

import logging
from types import SimpleNamespace

import pynvml
import pytest
import torch

from curation import gpu as _gpu
from tests.gpus import install_gpus

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("listed", "gib"),
    [(None, [24, 80]), ("", []), ("-1", []), ("1, 0", [80, 24]), ("0,7,1", [24]), ("GPU-1a", [80]), ("GPU-", [])],
)
def test_visible_devices_follow_cudas_rules(monkeypatch, listed, gib):
    install_gpus(monkeypatch, 24, 80)
    if listed is not None:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", listed)
    assert _gpu.memory_bytes() == [each * 2**30 for each in gib]


@pytest.mark.skipif(torch.cuda.is_available(), reason="torch can use this machine's GPU")
def test_a_gpu_that_torch_cannot_use_is_one_line_and_hiding_it_is_a_way_out(monkeypatch):
    install_gpus(monkeypatch, 24)
    (line,) = _gpu.problem().splitlines()
    assert "cannot use GPU 0" in line
    assert 'CUDA_VISIBLE_DEVICES=""' in line
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert _gpu.problem() is None


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("CUDA error: no kernel image is available for execution on the device\nMore", "built for this GPU"),
        ("The NVIDIA driver on your system is too old (found version 12040). Please", "Update the NVIDIA driver"),
        ("CUDA error: out of memory", "Free the GPU"),
        ("CUDA error: invalid device ordinal", "Choose a GPU"),
    ],
)
def test_each_failure_has_its_way_out(monkeypatch, error, advice):
    def fail(*_, **__):
        raise RuntimeError(error)

    monkeypatch.setattr(torch.backends.cuda, "is_built", lambda: True)
    monkeypatch.setattr(torch, "ones", fail)
    (line,) = _gpu.device_problem(1).splitlines()
    assert error[:20] in line
    assert advice in line


def refuse_whole_gpus(monkeypatch, instances):
    """A container that was given MIG instances (GiB by index), and may not ask about the GPU that holds them."""

    def memory(handle):
        if not isinstance(handle, SimpleNamespace):
            raise pynvml.NVMLError(pynvml.NVML_ERROR_NO_PERMISSION)
        return handle

    def instance(_, index):
        if index not in instances:
            raise pynvml.NVMLError(pynvml.NVML_ERROR_NOT_FOUND)
        return SimpleNamespace(total=instances[index] * 2**30)

    install_gpus(monkeypatch, 80)
    monkeypatch.setattr(pynvml, "nvmlDeviceGetMemoryInfo", memory)
    monkeypatch.setattr(pynvml, "nvmlDeviceGetMaxMigDeviceCount", lambda _: 7)
    monkeypatch.setattr(pynvml, "nvmlDeviceGetMigDeviceHandleByIndex", instance)


def test_a_mig_instance_in_a_container_is_a_gpu_of_its_own_size(monkeypatch):
    refuse_whole_gpus(monkeypatch, {2: 10})
    assert _gpu.memory_bytes() == [10 * 2**30]


def test_a_gpu_that_cannot_be_asked_about_is_named_once(monkeypatch, caplog):
    refuse_whole_gpus(monkeypatch, {})
    monkeypatch.setattr(logging.getLogger("clipmill"), "propagate", True)
    _gpu._warn_once.cache_clear()
    assert _gpu.memory_bytes() == _gpu.memory_bytes() == []
    (line,) = caplog.messages
    assert "Insufficient Permissions" in line

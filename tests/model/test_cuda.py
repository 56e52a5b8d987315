"""What the model does on a GPU, without one.

Fake tensors on a second device refuse to meet CPU tensors, as CUDA's do. Branches that only ask CUDA a question get
their answers from stand-ins, and the rest run their bodies on the CPU.
"""

import json
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.nn.attention import SDPBackend

from curation import gpu as _gpu
from model._device import default_device
from model.commands.trial import run_command
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.diffusion.loss import DiffusionLoss
from model.families.svd.encode import Encoder
from model.network import attention
from model.tasks import VideoModel
from model.tasks.random_model import tiny_random_model
from model.training import _groups
from model.training._checks import suited_to_gpus
from model.training.checkpoints.checkpoint import _own_copies
from model.training.launch import ranks as launch
from model.training.ray_launch.on_ray import _enough_gpus
from model.training.reports.metrics import peak_memory, peak_tflops
from model.training.run import _memory_budget
from model.training.run_file.config import StageConfig
from model.training.run_file.config_file import parse_config
from model.training.step import attention_kernels as kernels
from pipelines.commands.main import main
from tests.gpus import install_gpus
from tests.model.fake_tensors import WithoutData
from tests.model.tasks.any_task import FRAMES, run

GPU = torch.device("meta")  # a CPU build of torch runs only some operations on fake CUDA tensors


@contextmanager
def on_fake_gpu(model, device=GPU):
    def move(module, device):  # Module.to cannot replace a real weight by a fake one
        for layer in module.modules():
            for held in (layer._parameters, layer._buffers):
                held.update({name: x.detach().to(device) for name, x in held.items() if x is not None})
        return module

    with FakeTensorMode(allow_non_fake_inputs=True), WithoutData(), mock.patch.object(nn.Module, "to", move):
        model.device = device
        model.settle()
        yield


@pytest.mark.parametrize(
    ("task", "offload"),
    [pytest.param(task, task == "orbit", marks=() if task == "interpolation" else pytest.mark.long) for task in FRAMES],
)
def test_sampling_and_the_loss_mix_no_devices(task, offload):
    model = tiny_random_model(task, frames=3, autoencoder="kl" if task == "image_to_video" else "haar")
    model.offloaded = offload
    frames = np.zeros((3, 32, 48, 3), np.uint8)
    clip = TrainingSample(0, "key", "shard", 7.0, 0.5, "a dog", 10.0, frames)
    with on_fake_gpu(model), torch.no_grad():
        model.unet.prepare_for_sampling()
        seen = []
        video = run(model, progress=lambda step, steps, latents: seen.append(latents.device))
        assert (seen, video.device.type, video.shape[1]) == ([GPU], "cpu", 3)
        assert (model.unet.conv_in.weight.device == GPU) != offload
        model.unet.to(GPU)
        batch = Encoder(model, StageConfig(name="s", task=task), Streams(0, "s"), GPU)([clip, clip])
        assert DiffusionLoss()(model.denoiser, batch.x0, batch.noise, batch.sigma, batch.conditioning).device == GPU


def test_on_cuda_spatial_and_temporal_convolutions_become_channels_last():
    model = tiny_random_model("image_to_video")
    with on_fake_gpu(model, torch.device("cuda", 0)):
        model.unet.prepare_for_sampling()
    weights = [weight for weight in model.unet.parameters() if weight.ndim > 3]
    assert {(weight.device.type, weight.ndim, weight.stride(1)) for weight in weights} == {
        ("cuda", 4, 1),
        ("cuda", 5, 1),
    }


def test_the_gpus_weight_layout_and_sliced_feed_forward_give_the_same_video(tmp_path, monkeypatch):
    model = tiny_random_model("image_to_video", frames=3)
    before = run(model)
    model.unet._channels_last()
    monkeypatch.setattr(attention, "_SLICE_ELEMENTS", 1000)
    torch.testing.assert_close(run(model), before, atol=1e-4, rtol=0)
    model.save(tmp_path / "model")
    torch.testing.assert_close(VideoModel.load(tmp_path / "model").unet.state_dict(), model.unet.state_dict())


def test_a_rank_takes_its_own_gpu_and_leaves_nccl_to_its_mesh(monkeypatch):
    cuda, dist = mock.Mock(), mock.Mock()
    cuda.mem_get_info.return_value, cuda.memory_reserved.return_value = (15, 24), 8
    cuda.get_device_name.return_value, cuda.max_memory_allocated.return_value = "NVIDIA H100 PCIe", 7
    cuda.current_device.return_value = 3
    dist.is_initialized.return_value, dist.get_world_size.return_value, dist.get_rank.return_value = False, 1, 0
    monkeypatch.setattr(torch, "cuda", cuda)
    monkeypatch.setattr(torch, "set_float32_matmul_precision", precision := mock.Mock())
    monkeypatch.setattr(launch, "dist", dist)
    monkeypatch.setattr(_gpu, "device_problem", lambda index: None)
    monkeypatch.setenv("LOCAL_RANK", "3")
    with launch.process_group(threads=0) as ranks:
        cuda.set_device.assert_called_once_with(torch.device("cuda", 3))
        assert dist.init_process_group.call_args.args == ("gloo",)
        assert default_device() == ranks.device
        assert _memory_budget(ranks) == 15 + 8, "what this process holds is part of the estimate"
        assert (peak_tflops(ranks.device, None), peak_memory(ranks.device)) == (756, 7)
        precision.assert_called_once_with("high")
    with launch.process_group(threads=0, cpu=True) as ranks:
        assert (ranks.device.type, dist.init_process_group.call_args.args) == ("cpu", ("gloo",))


@pytest.mark.parametrize(
    ("default", "device", "backend"),
    [("gloo", "cuda", "cpu:gloo,cuda:nccl"), ("cpu:gloo,cuda:nccl", "cpu", "gloo")],
)
def test_only_a_mesh_of_gpus_starts_nccl(monkeypatch, default, device, backend):
    monkeypatch.setattr(_groups, "init_device_mesh", make := mock.Mock())
    monkeypatch.setattr(_groups, "_made", {})
    monkeypatch.setattr(_groups.dist, "get_backend", lambda: default)
    _groups.shared_mesh(device, (2, 4), ("replicate", "shard"))
    assert make.call_args.kwargs["backend_override"] == {0: backend, 1: backend}


@pytest.mark.parametrize(("capability", "precision"), [((7, 5), "fp32"), ((8, 9), "bf16")])
def test_a_card_without_bfloat16_trains_in_float32(monkeypatch, capability, precision):
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: capability)
    run_file = "{output: o, data: {shards: [x]}, compute: {frozen_precision: bf16}, stages: [{preset: video-256}]}"
    with launch.process_group(threads=0, cpu=True) as ranks:
        compute = suited_to_gpus(parse_config(run_file), replace(ranks, device=torch.device("cuda"))).compute
    assert (compute.precision, compute.frozen_precision) == (precision, precision)


@pytest.mark.parametrize(
    ("capability", "version", "error", "is_used"),
    [
        ((9, 0), 92801, 0.0, True),
        ((9, 0), 92801, 0.5, False),
        ((9, 0), 92801, float("nan"), False),
        ((9, 0), 91900, 0.0, False),
        ((8, 0), 92801, 0.0, False),
    ],
)
def test_cudnns_attention_needs_the_card_the_version_and_right_gradients(
    monkeypatch, capability, version, error, is_used
):
    gradients = kernels._gradients

    def on_the_cpu(asked, width, device):
        found = gradients(asked, width, torch.device("cpu"))
        return found * (1 + error) if SDPBackend.CUDNN_ATTENTION in asked else found

    monkeypatch.setattr(kernels, "_gradients", on_the_cpu)
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: capability)
    monkeypatch.setattr(torch.backends.cudnn, "version", lambda: version)
    assert (SDPBackend.CUDNN_ATTENTION in kernels.attention_kernels.__wrapped__(torch.device("cuda"))) == is_used


def test_a_shard_on_a_gpu_mesh_is_checkpointed_on_a_cpu_mesh():
    from torch.distributed.tensor import DTensor, Shard, init_device_mesh

    with launch.process_group(threads=0, cpu=True):
        weight = DTensor.from_local(torch.arange(4.0), init_device_mesh("cpu", (1,)), [Shard(0)])
        mesh = SimpleNamespace(device_type="cuda", shape=(1,), mesh_dim_names=("shard",))
        with mock.patch.object(DTensor, "device_mesh", mesh):
            copied = _own_copies({"weight": weight})["weight"]
        assert (copied.device_mesh.device_type, copied.device_mesh.mesh_dim_names) == ("cpu", ("shard",))
        assert copied.to_local().tolist() == [0, 1, 2, 3]


def test_ray_workers_take_gpus_where_there_are_enough(caplog):
    assert [_enough_gpus(present, workers=2) for present in (0, 1, 2)] == [False, False, True]
    assert caplog.text.count("training on CPUs") == 2
    assert _enough_gpus(0, workers=2, most=8)
    assert "waiting for its autoscaler" in caplog.text


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("run.yaml").write_text("{output: out, data: {shards: [x]}, stages: [{preset: video-256}]}")
    return tmp_path


@pytest.mark.skipif(torch.cuda.is_available(), reason="torch can use this machine's GPU")
@pytest.mark.parametrize(
    "command",
    [
        "train run.yaml",
        "train validate run.yaml",
        "train precompute run.yaml -o out",
        "sample text-to-video --model . --prompt dog",
        "sample text-to-video --model . --prompt dog --device cuda",
        "evaluate fvd . .",
        "evaluate likeness . . --clip .",
    ],
)
def test_an_unusable_gpu_is_one_line_before_any_work(folder, monkeypatch, command):
    install_gpus(monkeypatch, 24)
    result = CliRunner().invoke(main, command.split())
    (line,) = result.output.splitlines()
    assert result.exit_code == 2
    assert "cannot use GPU 0" in line
    assert ("--device cpu" if "--device" in command else "CUDA_VISIBLE_DEVICES") in line
    assert [path.name for path in folder.iterdir()] == ["run.yaml"]


def test_processes_side_by_side_take_the_gpus_in_turn(folder, monkeypatch):
    install_gpus(monkeypatch, 24, 24)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(_gpu, "device_problem", lambda index: f"asked for GPU {index}")
    runner = CliRunner(env={"RANK": "3", "WORLD_SIZE": "4", "LOCAL_RANK": None})
    assert "asked for GPU 1" in runner.invoke(main, ["train", "precompute", "run.yaml", "-o", "out"]).output
    asked = {"train": "run.yaml", "shards": ["x"], "held_out_shards": [], "seed": 0}
    Path("trial.json").write_text(json.dumps(asked | dict.fromkeys(("only", "held_out", "videos"), "x")))
    assert "asked for GPU 1" in runner.invoke(run_command, [".", "--place", "5"]).output

    monkeypatch.setattr(_gpu, "device_problem", lambda index: None)
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (8, 0))
    monkeypatch.setattr("model.evaluation.trial.run", lambda config: "trained")
    monkeypatch.setattr(VideoModel, "load", load := mock.Mock(side_effect=OSError))
    runner.invoke(run_command, ["."])
    load.assert_called_once_with("trained", device=torch.device("cuda", 0), dtype=torch.bfloat16)


@pytest.mark.long
@pytest.mark.parametrize("what", ["sample", "lora"])
def test_svd_xt_fits_in_20_gib(what):
    from tests.benchmarks.trainer import gpu_memory

    counted = dict(getattr(gpu_memory, what)())
    assert 5 < counted["weights"] < max(counted.values()) < 20, counted

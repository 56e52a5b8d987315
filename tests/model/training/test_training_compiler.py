"""A compiler that fails does not end a run, and one that is wrong is found. One layer is compiled, by a faulty backend.

test_training_device.py has the real one.
"""

from dataclasses import replace

import pytest
import torch
from functorch.compile import make_boxed_func
from torch._dynamo.backends.common import aot_autograd
from torch.nn.attention import SDPBackend, sdpa_kernel

from model.network.unet import UNetConfig, VideoUNet
from model.training.launch.failures import CompilerFailed, is_permanent
from model.training.run import run
from model.training.step.attention_kernels import WITHOUT_CUDNN
from tests.model.training.test_training_layout import inexact
from tests.model.training.test_training_measure import measured
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard

STAGE = f"preset: image-to-video-320, name: a, frames: 2, global_batch: 1, {FEW}"


@pytest.fixture
def compile_backward_with(monkeypatch):
    def install(compiler):
        backend = aot_autograd(
            fw_compiler=lambda graph, _: make_boxed_func(graph),
            bw_compiler=lambda graph, _: make_boxed_func(compiler(graph)),
        )

        def compile_last_layer(network, **options):
            forward = network.conv_out.forward
            network.conv_out.forward = torch.compile(lambda x: forward(x), backend=backend, **options)

        monkeypatch.setattr(VideoUNet, "compile_blocks", compile_last_layer)

    with torch._dynamo.config.patch(suppress_errors=False):
        yield install


def wrong_strides(*_):
    torch._C._dynamo.guards.assert_size_stride(torch.empty(2, 3), (2, 3), (1, 2))


def test_a_failure_in_the_backward_pass_of_a_second_bucket_falls_back(tmp_path, compile_backward_with, caplog):
    graphs = []

    def compiler(graph):
        graphs.append(graph)
        return graph if len(graphs) == 1 else wrong_strides

    compile_backward_with(compiler)
    shard = write_shard(tmp_path / "0.tar", [clip(0, size=(48, 48)), clip(1, size=(36, 64))])
    assert run(inexact(small_run(tmp_path / "run", shard, f"{STAGE}, aspect_buckets: true"), compile=True)).exists()
    assert "so it runs uncompiled: AssertionError" in caplog.text


@pytest.mark.parametrize("sound_passes", [0, 2], ids=["rehearsal that spoils the GPU", "real step"])
def test_the_attempt_after_a_failure_runs_uncompiled(
    tmp_path, shards, compile_backward_with, monkeypatch, caplog, sound_passes
):
    def compiler(graph):
        sound = iter([graph] * sound_passes)
        return lambda *args: next(sound, wrong_strides)(*args)

    compile_backward_with(compiler)
    monkeypatch.setattr("model.training.launch.rehearsal._is_usable", lambda _: False)
    monkeypatch.setenv("CLIPMILL_RUN_ID", "one launch")
    config = inexact(small_run(tmp_path, shards, STAGE), compile=True)
    with pytest.raises(CompilerFailed, match=r"stage a: AssertionError.*compute\.compile: false") as raised:
        run(config)
    assert not is_permanent(raised.value)
    assert run(config).exists()
    assert "has ended an earlier attempt, so it runs uncompiled" in caplog.text


@pytest.mark.parametrize(("factor", "agrees"), [(1.0, True), (-1.0, False), (float("nan"), False)])
def test_measuring_finds_a_wrong_gradient_of_one_bias(tmp_path, shards, compile_backward_with, factor, agrees):
    def spoiled(gradient):
        return gradient * factor if gradient is not None and gradient.ndim == 1 else gradient

    compile_backward_with(lambda graph: lambda *args: list(map(spoiled, graph(*args))))
    config = inexact(small_run(tmp_path / "run", shards, STAGE), compile=True)
    output, report = measured(tmp_path, replace(config, recovery=replace(config.recovery, bad_update="skip")))
    found = report["stages"][0]["compiled_gradients"]
    assert found["agrees"] == agrees == ("WRONG" not in output)
    assert agrees or found["worst_tensor"] == "conv_out.bias"


@pytest.mark.parametrize("kernels", [WITHOUT_CUDNN, [SDPBackend.CUDNN_ATTENTION, *WITHOUT_CUDNN]])
def test_cudnn_attends_only_where_the_run_allows_it_and_never_over_frames(monkeypatch, kernels):
    attend, allowed = torch.nn.functional.scaled_dot_product_attention, []

    def noting(*args):
        allowed.append(torch.backends.cuda.cudnn_sdp_enabled())
        return attend(*args)

    monkeypatch.setattr(torch.nn.functional, "scaled_dot_product_attention", noting)
    with sdpa_kernel(kernels):
        VideoUNet(UNetConfig.tiny())(torch.ones(1, 2, 8, 8, 8), torch.ones(1), torch.ones(1, 2, 32), torch.ones(1, 3))
    assert set(allowed) == {False, SDPBackend.CUDNN_ATTENTION in kernels}

"""Sums, updates and averages; and what a step costs in operations and memory."""

from dataclasses import replace
from pathlib import Path

import pytest
import torch

from model.families.svd import cost
from model.families.svd.cost import Shape, activation_bytes, checkpoint_blocks, estimate_memory, forward_flops
from model.families.svd.starting_point import starting_point
from model.network.activation_memory import ActivationBytes
from model.network.unet import UNetConfig, VideoUNet
from model.tasks import VideoModel
from model.training._checks import memory_of
from model.training.run import run
from model.training.run_file.config import ComputeConfig
from model.training.step.costs import MemoryEstimate
from model.training.step.optimizers import Ema, ExactAdamW, Muon
from tests.model.training.training_configs import EVERY_KIND, small_run


@pytest.mark.long
def test_accumulated_micro_batches_give_the_result_of_the_large_batch(tmp_path: Path, shards: Path) -> None:
    results = []
    for micro in (1, 2):
        config = small_run(tmp_path / str(micro), shards, f"preset: image-to-video-320, {EVERY_KIND}")
        config = replace(config, compute=replace(config.compute, micro_batch=micro))
        results.append(VideoModel.load(run(config)).unet.state_dict())
    for name, value in results[0].items():
        torch.testing.assert_close(value, results[1][name], rtol=1e-3, atol=2e-4)


def test_exact_adamw_is_adamw() -> None:
    torch.manual_seed(0)
    weights = torch.randn(50, 7)
    a, b = (torch.nn.Parameter(weights.clone()) for _ in range(2))
    ours = ExactAdamW([a], lr=1e-2, betas=(0.9, 0.99), weight_decay=0.1)
    theirs = torch.optim.AdamW([b], lr=1e-2, betas=(0.9, 0.99), weight_decay=0.1)
    for _ in range(20):
        a.grad = torch.randn(50, 7)
        b.grad = a.grad.clone()
        ours.step()
        theirs.step()
    torch.testing.assert_close(a, b, rtol=1e-5, atol=1e-6)


def test_muon_is_pytorchs_on_flattened_weights_and_adamw_on_biases() -> None:
    torch.manual_seed(0)
    shapes, settings = [(8, 4, 3, 3), (8, 4, 3, 3), (20, 6), (8,)], {"lr": 1e-2, "weight_decay": 0.1}
    ours = [torch.nn.Parameter(torch.randn(shape)) for shape in shapes]
    theirs = [torch.nn.Parameter(each.detach().reshape(len(each), -1).squeeze(1).clone()) for each in ours]
    optimizers = [
        Muon(ours, **settings),
        torch.optim.Muon(theirs[:-1], momentum=0.9, adjust_lr_fn="match_rms_adamw", **settings),
        torch.optim.AdamW(theirs[-1:], **settings),
    ]
    for _ in range(10):
        for a, b in zip(ours, theirs, strict=True):
            a.grad = torch.randn_like(a)
            b.grad = a.grad.reshape(b.shape).clone()
        for optimizer in optimizers:
            optimizer.step()
    for a, b in zip(ours, theirs, strict=True):
        torch.testing.assert_close(a.reshape(b.shape), b, rtol=0, atol=1e-3)  # PyTorch's computes in bfloat16


def test_averages_follow_the_published_warm_up() -> None:
    weight = torch.nn.Parameter(torch.zeros(3))
    ema = Ema({"w": weight}, 0.9999)
    with torch.no_grad():
        weight.fill_(1.0)
    ema.update()
    assert torch.allclose(ema.averages["w"], torch.full((3,), 1 - 2 / 11))
    with ema.swapped_in():
        assert weight[0] < 1
    assert weight[0] == 1


@pytest.mark.parametrize("mode", ["selective", "full"])
def test_checkpointing_changes_memory_and_not_gradients(mode: str) -> None:
    torch.manual_seed(0)
    plain, saving = VideoUNet(UNetConfig.tiny()), VideoUNet(UNetConfig.tiny())
    torch.nn.init.normal_(plain.conv_out.weight)
    saving.load_state_dict(plain.state_dict())
    checkpoint_blocks(saving, mode)
    inputs = torch.randn(1, 3, 8, 16, 16), torch.zeros(1), torch.randn(1, 1, 32), torch.rand(1, 3)
    for network in (plain, saving):
        network(*inputs).square().mean().backward()
    for (name, p), q in zip(plain.named_parameters(), saving.parameters(), strict=True):
        assert (p.grad is None) == (q.grad is None), name
        if p.grad is not None:
            torch.testing.assert_close(p.grad, q.grad)
    shape = Shape(1, 6, 8, 8, 1)
    kept = {
        m: activation_bytes(UNetConfig.tiny(), shape, ComputeConfig(checkpointing=m)).kept  # type: ignore[arg-type]
        for m in ("none", "selective", "full")
    }
    assert kept["full"] < kept["selective"] < kept["none"]


def test_what_is_run_to_be_counted_has_the_bytes_of_what_is_not(monkeypatch: pytest.MonkeyPatch) -> None:
    def count() -> ActivationBytes:
        cost._counted.cache_clear()
        return activation_bytes(UNetConfig.tiny(), Shape(1, 2, 8, 8, 2), ComputeConfig(checkpointing="selective"))

    run_for_it = count()
    monkeypatch.setattr(cost, "SMALL_PLACES", 0)
    assert run_for_it == count()


def test_flops_are_those_of_the_published_network() -> None:
    counted = forward_flops(UNetConfig.svd(), Shape(1, 14, 40, 72, 1))
    # diffusers' network counts 12.139e12; this one computes cross-attention to a single token once, not per pixel.
    assert 0.93 < counted / 12.139e12 < 1.0


@pytest.mark.parametrize(("ranks", "replicate"), [(1, 1), (2, 2)])
def test_a_rank_that_shards_with_no_other_holds_all_of_the_network_in_bfloat16(ranks: int, replicate: int) -> None:
    config = UNetConfig.tiny(layers_per_block=3)
    parameters = sum(p.numel() for p in VideoUNet(config).parameters())
    compute, shape = ComputeConfig(precision="bf16", replicate=replicate), Shape(1, 2, 8, 8, 1)
    alone = estimate_memory(config, shape, compute, ranks=ranks)
    assert alone.gathered > 2 * parameters
    assert estimate_memory(config, shape, compute, ranks=2 * ranks).gathered < alone.gathered, "two units at a time"


def test_memory_counts_what_is_trained(tmp_path: Path, shards: Path) -> None:
    def estimate(stage: str) -> MemoryEstimate:
        config = small_run(tmp_path / "run", shards, f"preset: image-to-video-320{stage}")
        return memory_of(config, config.stages[0], starting_point(config, config.stages[0], None), 1)

    everything, little = estimate(""), estimate(r", trainable: time_embedding\..*")
    assert little.states < 0.3 * everything.states  # the weights, of weights, gradient, two moments and average
    assert everything.frozen > 4 * 32 * 32, "and what reads the images, whole"

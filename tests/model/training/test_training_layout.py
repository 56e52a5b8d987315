"""The layout of a stage follows its hardware, the run file overrides it, and the device has the last word."""

import logging
from collections import Counter
from dataclasses import replace

import pytest
import torch
from click.testing import CliRunner
from torch._subclasses.fake_tensor import FakeTensorMode

from curation.cluster.nodes import RayNode
from model.commands.train import train
from model.families.svd.cost import Shape, Workload, estimate_memory
from model.network.attention import TemporalTransformerBlock
from model.network.unet import UNetConfig, VideoUNet
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.launch.ranks import process_group
from model.training.ray_launch.on_ray import with_cores
from model.training.run import prepare, run
from model.training.run_file.config import auto_keys
from model.training.run_file.config_file import ConfigError, parse_config, render
from model.training.stage import StageTrainer
from model.training.step.layout import Hardware, choose_layout
from model.training.step.passes import Passes
from model.training.step.sharding import device_mesh
from tests.benchmarks.trainer.gpu_memory import svd_xt
from tests.model.training.training_configs import FEW, small_run, written
from tests.model.training.training_shards import clip, write_shard

GIB = 2**30


def run_file(compute="", stage=""):
    stages = f"[{{preset: video-256, global_batch: 96, {stage}}}]"
    return parse_config(f"{{output: x, data: {{shards: [x]}}, compute: {{{compute}}}, stages: {stages}}}")


def layout_on(nodes, memory=GIB, config=None, peak_tflops=1e-3, cores=12, frames=2):
    config = config or run_file()
    workload = Workload(config.stages[0], UNetConfig.tiny(), Shape(1, frames, 8, 8, 2), 1.0, 0, True)
    return choose_layout(config, workload, Hardware(nodes, int(memory), cores, peak_tflops))


@pytest.mark.parametrize(("nodes", "replicate"), [((8,), 1), ((8,) * 4, 4), ((8, 8, 4), 5), ((8, 8, 7), 1)])
def test_shards_stay_within_a_node_where_that_sends_least(nodes, replicate):
    layout = layout_on(nodes)
    assert layout.compute.replicate == replicate
    assert not layout.compute.reshard_after_forward
    assert layout.micro_steps == 1
    assert layout.compute.checkpointed_blocks == 0


@pytest.mark.parametrize(
    ("compute", "stage", "peak_tflops", "is_compiled"),
    [
        ("", "steps: 100000", 1e-3, True),
        ("", "steps: 2", 1e-3, False),
        ("", "steps: 100000", None, False),
        ("compile: false", "steps: 100000", 1e-3, False),
        ("compile: true", "steps: 2", 1e-3, True),
    ],
)
def test_a_stage_on_a_gpu_compiles_if_it_is_long_enough_to_gain(compute, stage, peak_tflops, is_compiled):
    assert layout_on((8,), config=run_file(compute, stage), peak_tflops=peak_tflops).compute.compile == is_compiled


def test_a_gpu_gets_as_many_decoders_as_its_rate_needs_also_on_ray():
    on_ray, _ = with_cores(run_file(), [RayNode("a", "a", {"CPU": 97, "GPU": 8})], 8, gpus=True)
    for config in (run_file(), on_ray):
        slow, fast = (layout_on((8,), config=config, peak_tflops=tflops) for tflops in (1e-3, 1e3))
        assert (slow.workers, slow.prefetch, fast.workers) == (4, 2, 11)
    assert layout_on((8,), config=run_file(stage="data: {workers: 9}")).workers == 9


def test_less_memory_recomputes_only_what_does_not_fit_and_then_lowers_the_micro_batch():
    # So fast that a micro-step needs all of the rank's 6 samples. With fewer frames, attention's padding dominates.
    roomy = layout_on((8, 8), peak_tflops=1e3, frames=14)
    tight = layout_on((8, 8), roomy.memory.total, peak_tflops=1e3, frames=14)
    assert roomy.compute.micro_batch == tight.compute.micro_batch == 6
    assert 0 < tight.compute.checkpointed_blocks < tight.planner.workload.blocks
    fewer = replace(tight.compute, checkpointed_blocks=tight.compute.checkpointed_blocks - 1)
    assert tight.memory.total <= 0.8 * roomy.memory.total < tight.planner.memory(fewer).total
    layouts = [tight]
    while smaller := layouts[-1].smaller():
        layouts.append(smaller)
    totals = [each.memory.total for each in layouts]
    assert totals == sorted(totals, reverse=True)
    assert (layouts[-1].compute.micro_batch, layouts[-1].compute.encode_chunk) == (1, 1)


def test_the_estimate_has_the_padding_of_flash_attention_over_frames():
    def recomputed(precision):
        compute = replace(layout_on((8,)).compute, checkpointing="none", checkpointed_blocks=None, precision=precision)
        return estimate_memory(UNetConfig.tiny(), Shape(3, 2, 8, 8, 2), compute, ranks=1).recompute

    assert (recomputed("bf16"), recomputed("fp32")) == (
        3 * 8 * 8 * 128 * UNetConfig.tiny().block_out_channels[0] * 4,
        0,
    )


def test_keys_of_the_run_and_of_the_stage_are_kept():
    config = run_file("micro_batch: 1, checkpointing: full", "compute: {replicate: 1}, data: {workers: 3}")
    layout = layout_on((8, 8), config=config)
    assert (layout.compute.micro_batch, layout.compute.replicate, layout.workers) == (1, 1, 3)
    assert layout.compute.checkpointed_blocks is None
    assert layout.compute.defer_reduce, "so that it still reduces across nodes once a step"


def test_on_cpus_the_layout_is_that_of_earlier_releases():
    layout = layout_on((2, 2), peak_tflops=None)
    assert layout.compute == replace(run_file().compute, exact=True)
    assert (layout.workers, layout.prefetch) == (2, 4)


def test_auto_survives_rendering_and_yields_to_a_replaced_value():
    config = run_file("micro_batch: auto, replicate: 1")
    assert "micro_batch: auto" in render(config)
    assert parse_config(render(config)) == config
    assert {"micro_batch", "replicate"} & auto_keys(config) == {"micro_batch"}
    assert "micro_batch" not in auto_keys(replace(config, compute=replace(config.compute, micro_batch=2)))
    with pytest.raises(ConfigError, match=r"video-256\.compute\.micro_batch: 0; at least 1"):
        run_file(stage="compute: {micro_batch: 0}")


def test_validate_prints_the_layout_of_other_hardware(tmp_path, shards):
    path = written(tmp_path, small_run(tmp_path / "run", shards, "preset: image-to-video-320, global_batch: 64"))
    options = ["--quick", "--ranks", "16", "--memory-gib", "80", "--cores", "6"]
    output = CliRunner().invoke(train, ["validate", path, *options]).output
    assert "layout: micro_batch 4 x 1, replicate 2 x 8 shards" in output
    assert "workers 0" in output
    assert "no sample" not in output
    many = CliRunner().invoke(train, ["validate", path, "--quick", "--ranks", "72", "--memory-gib", "80"]).output
    assert "no sample for 8 of 72 ranks" in many
    assert "more than the 16" in CliRunner().invoke(train, ["validate", path, *options, "--nodes", "17"]).output


def inexact(config, **compute):
    return replace(config, compute=replace(config.compute, exact=False, **compute))


def test_a_layout_that_runs_out_of_memory_gives_way_to_a_smaller_one(tmp_path, shards, monkeypatch, caplog):
    forward, batches = VideoUNet.forward, []

    def on_a_small_card(self, sample, *args, **options):
        batches.append(len(sample))
        if len(sample) > 1:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return forward(self, sample, *args, **options)

    monkeypatch.setattr(VideoUNet, "forward", on_a_small_card)
    with caplog.at_level(logging.INFO):
        assert run(inexact(small_run(tmp_path, shards, f"preset: image-to-video-320, {FEW}"))).exists()
    assert "rank 0 ran out of memory, so all ranks take a smaller layout" in caplog.text
    assert "layout: micro_batch 1 x 2" in caplog.text
    assert batches.count(2) == 1


def test_the_largest_bucket_that_has_clips_is_planned_and_rehearsed(tmp_path, monkeypatch):
    forward, sizes = VideoUNet.forward, []

    def noting(self, sample, *args, **options):
        sizes.append(tuple(sample.shape[-2:]))
        return forward(self, sample, *args, **options)

    monkeypatch.setattr(VideoUNet, "forward", noting)
    shard = write_shard(tmp_path / "0.tar", [clip(0, size=(48, 48)), clip(1, size=(36, 84))])
    config = inexact(small_run(tmp_path / "run", shard, "preset: image-to-video-320, frames: 2, aspect_buckets: true"))
    with process_group(threads=1, cpu=True) as ranks:
        trainer = prepare(config, config.stages[0], tmp_path / "run/stage", None, ranks)
    base, wide = trainer.data.buckets
    assert wide.height * wide.width > base.height * base.width
    factor = trainer.model.autoencoder.factor
    assert sizes[-1] == (wide.height // factor, wide.width // factor)
    only_wide = replace(trainer.stage, height=wide.height, width=wide.width, aspect_buckets=False)
    assert trainer.layout.memory == Workload.of(only_wide, trainer.model).memory(trainer.layout.compute, 1)


def test_stages_share_their_process_groups_and_runs_do_not(tmp_path):
    found = []
    for _ in range(2):
        with process_group(threads=1, cpu=True) as ranks:
            found += [device_mesh(run_file().compute, 1, ranks.device) for _ in range(3)]
            Checkpointer(tmp_path, keep=1, asynchronous=False)
            groups = torch.distributed.get_pg_count()
            Checkpointer(tmp_path, keep=1, asynchronous=False)
            assert torch.distributed.get_pg_count() == groups
    assert len(set(map(id, found))) == 2


@pytest.mark.long
def test_the_attempt_after_a_step_without_memory_takes_a_smaller_layout(tmp_path, shards, monkeypatch, caplog):
    """The rehearsal has already taken a smaller one than the estimate."""
    update, run_passes = StageTrainer.update, Passes.run

    def up_to_two_samples(self, batches):
        if len(self.places[0]) > 2:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return run_passes(self, batches)

    def on_a_small_card(self, loader):
        if self.config.compute.micro_batch > 1:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return update(self, loader)

    monkeypatch.setattr(StageTrainer, "update", on_a_small_card)
    monkeypatch.setattr(Passes, "run", up_to_two_samples)
    monkeypatch.setenv("CLIPMILL_RUN_ID", "one launch")
    config = inexact(small_run(tmp_path, shards, f"preset: image-to-video-320, global_batch: 4, steps: 1, {FEW}"))
    with pytest.raises(torch.OutOfMemoryError):
        run(config)
    assert "so all ranks take a smaller layout" in caplog.text
    assert run(config).exists()
    assert "layout: micro_batch 1 x 4" in caplog.text


@pytest.mark.long
def test_a_failed_compilation_falls_back_with_a_warning(tmp_path, shards, monkeypatch, caplog):
    def without_compiler(graph, inputs):
        raise RuntimeError("no C++ compiler")

    compile_blocks = VideoUNet.compile_blocks
    monkeypatch.setattr(VideoUNet, "compile_blocks", lambda self, **_: compile_blocks(self, backend=without_compiler))
    assert run(inexact(small_run(tmp_path, shards, f"preset: image-to-video-320, {FEW}"), compile=True)).exists()
    assert "so it runs uncompiled: RuntimeError: no C++ compiler" in caplog.text


def test_a_stage_of_images_neither_shards_nor_runs_the_temporal_layers(tmp_path, shards, monkeypatch):
    monkeypatch.setattr(TemporalTransformerBlock, "forward", lambda *_: pytest.fail("an untrained layer ran"))
    forward, kinds = VideoUNet.forward, set()

    def noting(self, *args, **options):
        kinds.update(type(p).__name__ for name, p in self.named_parameters() if "temporal" in name)
        return forward(self, *args, **options)

    monkeypatch.setattr(VideoUNet, "forward", noting)
    config = small_run(tmp_path, shards, f"preset: image-finetune, {FEW}", validate=2)
    run(replace(inexact(config, precision="bf16"), model=replace(config.model, text_encoder="words")))
    assert kinds == {"Parameter"}
    assert list(tmp_path.glob("*/samples/*.mp4"))


@pytest.mark.long
def test_a_later_stage_falls_back_if_its_autoencoder_cannot_be_compiled(tmp_path, shards, monkeypatch, caplog):
    from diffusers import AutoencoderKL

    def without_compiler(graph, inputs):
        raise RuntimeError("no C++ compiler")

    AutoencoderKL(block_out_channels=(8,), norm_num_groups=4).save_pretrained(tmp_path / "vae")
    compile_module = torch.nn.Module.compile
    monkeypatch.setattr(torch.nn.Module, "compile", lambda self, **_: compile_module(self, backend=without_compiler))
    stages = (f"preset: image-to-video-{size}, height: 8, width: 8, frames: 2, {FEW}" for size in (320, 576))
    config = inexact(small_run(tmp_path / "run", shards, *stages), compile=True)
    assert run(replace(config, model=replace(config.model, autoencoder=str(tmp_path / "vae")))).exists()
    assert caplog.text.count("so it runs uncompiled") == 2


@pytest.mark.long
def test_each_stage_trains_compiled_with_its_autoencoder_and_evaluates_uncompiled(tmp_path, shards, monkeypatch):
    from diffusers import AutoencoderKL

    AutoencoderKL(block_out_channels=(8,), norm_num_groups=4).save_pretrained(tmp_path / "vae")
    calls, compiled, compile_module = Counter(), [], torch.nn.Module.compile

    def counted(module, **options):
        def backend(graph, inputs):
            return lambda *args: calls.update([(id(module), torch.is_grad_enabled())]) or graph(*args)

        compiled.append(module)
        compile_module(module, backend=backend, **options)

    monkeypatch.setattr(torch.nn.Module, "compile", counted)
    stages = (f"preset: image-to-video-{size}, height: 8, width: 8, frames: 2, {FEW}" for size in (320, 576))
    config = inexact(small_run(tmp_path / "run", shards, *stages, validate=2), compile=True, precision="bf16")
    run(replace(config, model=replace(config.model, autoencoder=str(tmp_path / "vae"))))
    encoders = [module for module in compiled if type(module).__name__ == "Encoder"]
    assert len(encoders) == 2
    assert all(calls[id(module), False] for module in encoders)
    blocks = [module for module in compiled if module not in encoders]
    assert all(calls[id(module), True] and not calls[id(module), False] for module in blocks)


@pytest.mark.long
@pytest.mark.parametrize(("lora", "most_gib"), [("{}", 19), ("{rank: 32, all_layers: true}", 21.2)])
def test_a_lora_of_the_published_network_still_fits_a_card_of_24_gb(lora, most_gib):
    stage = f"{{preset: camera-zooming, frames: 25, lora: {lora}}}"
    config = parse_config(f"{{output: x, data: {{shards: [x]}}, stages: [{stage}]}}")
    workload = Workload.of(config.stages[0], svd_xt(FakeTensorMode(allow_non_fake_inputs=True)))
    layout = choose_layout(config, workload, Hardware((1,), 23 * GIB, 8, 165.2))
    print(layout, layout.memory)
    assert (layout.compute.micro_batch, layout.compute.encode_chunk) == (1, 4)
    assert layout.memory.total < most_gib * GIB

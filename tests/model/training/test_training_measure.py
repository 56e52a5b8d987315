"""`validate --measure` times real steps, names the bottleneck, and keeps nothing."""

import itertools
import json
import time
from dataclasses import replace

import pytest
from click.testing import CliRunner

from curation.cluster.nodes import RayNode
from model.commands.train import train
from model.data.dataset import ClipDataset
from model.training.ray_launch.on_ray import with_cores
from model.training.run_file.config_file import parse_config, render
from model.training.tools.bottleneck import Links, Measurement, StageTimes, report_lines
from model.training.tools.measure import _warm_steps
from tests.model.training.test_training_layout import layout_on, run_file
from tests.model.training.training_configs import FEW, small_run, written


@pytest.mark.parametrize(
    ("slow", "link_gb_s", "advice"),
    [
        ("data", 20, "--decision NAME --size 384x256`"),
        ("encoders", 20, "compute.frozen_precision: bf16"),
        ("network", 20, "compute.compile: true"),
        ("communication", 0.4, "NCCL_DEBUG=INFO"),
        ("communication", 20, "fewer ranks"),
        ("saving", 20, "saving.every"),
    ],
)
def test_the_bottleneck_is_named_with_its_setting(slow, link_gb_s, advice):
    parts = dict.fromkeys(("data_s", "encoders_s", "communication_s", "saving_s"), 0.0) | {"network_s": 1.0}
    parts[f"{slow}_s"] += 1.0
    rest = {"checkpoint_s": 9.0, "sample_cpu_s": 0.3, "peak_tflops": 989.0, "memory_gib": 50.0}
    times = StageTimes(layout_on((8, 8), config=run_file("compile: false")), **parts, **rest)
    machines = {"device": "H100", "ranks_by_node": [8, 8], "cores_per_rank": 12}
    text = "\n".join(report_lines(Measurement(machines, Links(300, link_gb_s), [times]).report()))
    assert f"bottleneck: {slow}." in text
    assert advice in text
    assert "150000 steps take 3.5 days" in text


def measured(tmp_path, config, *options):
    report = tmp_path / "report.json"
    result = CliRunner().invoke(
        train, ["validate", written(tmp_path, config), "--measure", "--report", str(report), *options]
    )
    assert result.exit_code == 0, result.output
    assert not (tmp_path / "run").exists()
    assert str(tmp_path) not in report.read_text()
    return result.output, json.loads(report.read_text())


def test_the_first_step_of_a_shape_is_not_timed():
    assert list(itertools.islice(_warm_steps([0, 1, 2, 0, 3, 2, 3].__getitem__), 3)) == [3, 5, 6]


def test_a_slow_store_is_found_and_nothing_is_kept(tmp_path, shards, monkeypatch):
    read = ClipDataset.read
    monkeypatch.setattr(ClipDataset, "read", lambda *args: time.sleep(0.1) or read(*args))
    output, report = measured(tmp_path, small_run(tmp_path / "run", shards, f"preset: image-to-video-320, {FEW}"))
    (stage,) = report["stages"]
    assert stage["parts_s"]["data"] >= 0.2, "two samples a step"
    assert stage["parts_s"]["network"] > 0 < stage["checkpoint_s"]
    assert "bottleneck: " in output


@pytest.mark.long
@pytest.mark.timeout(900)
def test_ranks_that_ray_starts_measure_every_stage(tmp_path, shards):
    config = small_run(tmp_path / "run", shards, f"preset: image-to-video-320, {FEW}", "preset: camera-horizontal")
    config = replace(config, compute=replace(config.compute, exact=False))
    output, report = measured(tmp_path, config, "--ray", "--address", "local", "--ranks", "2")
    print(output)
    assert report["machines"]["ranks_by_node"] == [2]
    assert report["gb_per_s"]["within_nodes"] > 0
    assert len(report["stages"]) == 2


@pytest.mark.parametrize(
    ("options", "said"),
    [(["--ray"], "go with --measure"), (["--measure", "--memory-gib", "80"], "takes the hardware that it runs on")],
)
def test_options_that_would_be_ignored_are_refused(options, said):
    assert said in CliRunner().invoke(train, ["validate", "run.yaml", *options]).output


def test_ranks_on_ray_ask_for_the_cores_of_their_decoders():
    nodes = [RayNode("head", "head", {"CPU": 2}), RayNode("a", "a", {"CPU": 96, "GPU": 8})]
    config, cores = with_cores(run_file(), nodes, 8, gpus=True)
    assert (parse_config(render(config)).data.workers, cores) == (10, 11)
    assert with_cores(run_file(stage="data: {workers: 4}"), nodes, 8, gpus=False)[1] == 5
    assert with_cores(run_file(), nodes[:1], 2, gpus=False)[1] == 1, "more than there is would never come"

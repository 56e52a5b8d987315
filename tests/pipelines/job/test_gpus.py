"""GPUs in curation jobs, without one: a driver that reports some, and a Ray with logical ones."""

import subprocess
import sys

import pytest
import torch
from click.testing import CliRunner

from clipmill import Column, Scorer
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.job.execution.work import on_sources
from pipelines.job.execution.workplace import Workplace
from pipelines.job.resources.admission import admit, on_one_gpu
from pipelines.job.resources.demands import memory_gb, scoring_pools, with_footprints
from pipelines.job.resources.nodes import nodes_of
from pipelines.job.status.live import Progress
from pipelines.spec import parse_spec
from tests.gpus import install_gpus
from tests.pipelines.job.jobs import job, write_short_films
from workers.scoring import ScorerActor


def spec_of(**changes):
    data = {"input": {"uris": ["a"]}, "models": {"profile": "paper"}, "scores": {"text": "craft"}}
    return parse_spec(data | changes, "test")


def placed(gpus, card_gb=None, **changes):
    """The stages that the balancer places, and the warnings; with `card_gb`, in a process with one such card."""
    spec = spec_of(**changes)
    tasks = spec.scoring_tasks()
    pools, notes = with_footprints(spec, tasks, admit(spec, tasks, nodes_of([{"CPU": 16, "GPU": gpus}])), gpus)
    if card_gb:
        pools, notes = on_one_gpu(spec, tasks, pools, card_gb)
    return {stage for stage, pool in scoring_pools(pools).items() if pool.footprint}, " ".join(notes)


@pytest.mark.parametrize("gpus", [1, 2, 8])
def test_the_balancer_places_every_stage_that_can_use_a_gpu(gpus):
    assert placed(gpus) == ({"text", "flow", "captions", "images"}, "")
    assert placed(0) == (set(), "")


def test_explicit_settings_win_and_idle_gpus_are_named():
    assert placed(1, resources={"flow": {"gpus": 1, "actors": 1}}) == ({"flow"}, "")
    assert placed(1, 80, resources={"flow": {"gpus": 1}})[0] == {"flow"}
    assert placed(1, resources={"flow": {"gpus": 0}})[0] == {"text", "captions", "images"}
    off = {"text": {"implementation": "craft", "gpus": 0}}
    assert placed(1, models={}, scores=off)[1] == "1 of 1 GPU will be idle; set scores.text.gpus to auto"
    one = {"text": {"implementation": "craft", "gpus": 1, "actors": 1}}
    assert placed(8, models={}, scores=one)[1] == "7 of 8 GPUs will be idle; set scores.text.actors to auto"


def test_a_stage_that_does_not_fit_stays_on_the_cpu():
    stages, notes = placed(1, card_gb=12)
    assert stages == {"text", "flow", "images"}
    assert "captions runs on the CPU" in notes


@pytest.mark.parametrize(("problem", "device"), [(None, "auto"), ("torch cannot use GPU 0", "cpu")])
def test_a_gpu_that_is_present_is_used_or_the_job_says_why_not(problem, device, tmp_path, monkeypatch):
    install_gpus(monkeypatch, 24)
    monkeypatch.setattr("curation.gpu.problem", lambda: problem)
    monkeypatch.setattr("curation.cluster.connection.is_chosen", lambda _: False)
    spec, progress = job("a", tmp_path, scores={"text": "craft"}), Progress()
    executor = Workplace(spec, None, Dataset(tmp_path), progress)._executor(
        on_sources(spec, spec.scoring_tasks(), ""), 1, 1
    )
    assert [arguments[-2] for actor, arguments in executor._stages if actor is ScorerActor] == [device]
    assert progress.warnings == [f"the GPU stays idle: {problem}"] * bool(problem)


def test_a_gpu_that_is_asked_for_and_unusable_is_one_line(tmp_path, monkeypatch):
    install_gpus(monkeypatch, 24)
    monkeypatch.setattr("curation.gpu.problem", lambda: "torch cannot use GPU 0")
    videos = write_short_films(tmp_path / "videos", 1)
    options = ["-o", str(tmp_path / "out"), "--address", "local", "--set", "scores.text.gpus=1"]
    result = CliRunner().invoke(main, ["curate", str(videos), *options])
    assert (result.exit_code, result.output) == (2, "clipmill: the spec sets gpus, but torch cannot use GPU 0\n")
    assert not (tmp_path / "out").exists()


class Hungry(Scorer):
    columns, timeout_s = (Column("seen", "label"),), None

    def setup(self, context):
        self.device = context.device

    def score(self, clips):
        if len(clips) > 2:
            raise torch.cuda.OutOfMemoryError
        return [f"{len(clips)} on {self.device}"] * len(clips)


def test_a_scorer_gets_the_gpu_and_half_the_batch_when_it_is_full(monkeypatch):
    monkeypatch.setattr("curation.gpu.device_problem", lambda _: None)
    clips = [FinishedClip({}, b"", b"") for _ in range(8)]
    ScorerActor([Task(Hungry(), Hungry.columns, {})], device="auto").apply(clips)
    assert [clip.row["seen"] for clip in clips] == ["2 on cuda"] * 8


_TWO_NODES = """
import os, ray, clipmill
from ray.cluster_utils import Cluster
from curation.ray_usage import no_usage_requests

class Card(clipmill.Scorer):
    columns, gpu_memory_gb = [clipmill.Column("card", "label")], 1
    def setup(self, context): self.device = context.device
    def score(self, clips): return [f"GPU {os.environ['CUDA_VISIBLE_DEVICES']} as {self.device}"] * len(clips)

nodes = Cluster(enable_token_auth=False)
small = {"object_store_memory": 100 << 20, "dashboard_agent_listen_port": 0}
with no_usage_requests():
    nodes.add_node(num_cpus=2, num_gpus=0, include_dashboard=False, **small)
    nodes.add_node(num_cpus=1, num_gpus=1, **small)
job = dict(preset="none", scorers=[Card], address=nodes.address, clips={"min": "1 s"}, scores={"text": "off"})
for name, gpus in (("auto", "auto"), ("asked", 1)):
    try:
        clipmill.curate("videos", name, resources={"scorers": {"card": {"gpus": gpus}}}, **job)
    except clipmill.Refused as error:
        print(error)
nodes.shutdown()
"""


@pytest.mark.long
def test_a_job_whose_only_gpu_runs_no_kernel_is_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "63")  # no machine has it
    write_short_films(tmp_path / "videos", 2)
    done = subprocess.run([sys.executable, "-c", _TWO_NODES], cwd=tmp_path, capture_output=True, text=True)
    assert done.stdout.count("no node can run stage card") == done.stdout.count(", GPU 63: torch") == 2, done.stderr
    assert "To run it on CPUs, set resources.scorers.card.gpus to 0" in done.stdout
    assert not (tmp_path / "asked").exists()


def test_a_captioner_needs_memory_for_its_batch_and_takes_a_card_that_holds_a_smaller_one():
    def needed(**captioner):
        models = {"profile": "large", "captioner": captioner}
        tasks = parse_spec({"input": {"uris": ["a"]}, "models": models}, "test").scoring_tasks()
        return memory_gb([task for task in tasks if task.stage == "captions"])

    weights_and_fixed = 17.5 + 2.5
    assert needed() - weights_and_fixed == pytest.approx(9.2, abs=0.1)
    assert needed(frames=16) > needed() + 6
    assert placed(1, card_gb=25.7, models={"profile": "large"})[0] == {"captions"}
    assert placed(1, card_gb=42.9, models={"profile": "large"})[0] >= {"captions", "flow", "images"}

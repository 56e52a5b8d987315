"""What a job says about its stages: the bottleneck, and what the pages keep of it."""

from dataclasses import replace

import pytest

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import again
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import read_view
from pipelines.dashboard.statistics.statistics_page import read_statistics
from pipelines.job.status.live import Progress, describe, read_live, told
from pipelines.report.page import write_report
from pipelines.report.usage import NodeUsage, StageUsage, Totals, Usage, add_usage, read_usage
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import end_before_decision, job, write_short_films


def usage_of(source_busy, sized_by, busy, **more):
    """An hour of 16 CPUs, and of two GPUs if the second stage has used any."""
    source = Totals(actor_s=3600, busy_s=3600 * source_busy, cpu_s=3600 * 16 * source_busy, segments=100)
    model = Totals(actor_s=3600, busy_s=3600 * busy, segments=100, clips=12, places=16, **more)
    gpus = 2 if model.gpu_s else 0
    stages = [
        StageUsage("source", "", "cpus", 16, 0, 3, source),
        StageUsage("captions", "resources.captions", sized_by, 2, gpus, 5, model),
    ]
    return Usage(stages, [NodeUsage("one", {"captions": 2}, {"0": ["captions"]})], 16, gpus, 3600 * gpus)


@pytest.mark.parametrize(
    ("usage", "words"),
    [
        (usage_of(0.2, "gpus", 1, gpu_s=7000), "The GPUs are the bottleneck, and captions takes 100 % of their time"),
        (usage_of(0.2, "gpus", 1, gpu_s=3600), "it gets idle GPUs if their memory holds it"),
        (usage_of(1, "gpus", 0.25, gpu_s=1800), "about 32 CPU cores per GPU would fill the GPUs, and the job has 8"),
        (usage_of(0.1, "gpus", 1, gpu_s=7200, waited_s=1800), "frames 50 % of the time; raise resources.captions.cpus"),
        (usage_of(0.2, "cpus", 0.95), "Stage captions is the bottleneck, at work 95 % of the time; more CPUs"),
        (usage_of(0.44, "gpus", 0.41, gpu_s=900), "Stage captions is the bottleneck"),
        (usage_of(0.2, "spec", 1), "raise resources.captions.actors"),
        (usage_of(0.2, "server", 1), "The chat servers are the bottleneck"),
        (usage_of(0.1, "cpus", 0.1), "No stage is a bottleneck"),
        (usage_of(0, "cpus", 0), "No stage is at work"),
    ],
)
def test_one_sentence_names_the_bottleneck_and_the_way_out(usage, words):
    assert words in usage.advice()


def test_a_stopped_job_has_told_its_usage_and_how_to_resume(tmp_path, monkeypatch):
    monkeypatch.setenv("CLIPMILL_JOB", "corpus")
    storage, progress, usage = Dataset(tmp_path).storage, Progress(), usage_of(0.2, "gpus", 1, gpu_s=7000)
    progress.usage.follow(lambda: usage)
    with pytest.raises(KeyboardInterrupt), told(storage, lambda ended: describe(progress, ended)):
        raise KeyboardInterrupt
    live = read_live(storage)
    assert live.usage == usage
    assert live.usage.lines()[2].split() == ["captions", "2", "2", "100", "%", "75", "%", "5"]
    assert again() == "clipmill resume corpus"
    assert live.how_to_resume == "Resume it on the page Jobs."
    assert "page Jobs" not in replace(live, service_job=None).how_to_resume


@pytest.mark.long
def test_statistics_show_an_unfinished_jobs_filters_and_the_report_keeps_the_gpu_hours(tmp_path, monkeypatch):
    rules = {"duration_s": {"min": 1.22}}
    spec = job(write_short_films(tmp_path / "videos", 2), tmp_path / "out", decision={"rules": rules})
    with in_process():
        with monkeypatch.context() as patch:
            end_before_decision(patch, KeyboardInterrupt)
            with pytest.raises(KeyboardInterrupt):
                curate(spec)
        page = OpenDataset("out", Dataset(spec.output))
        shown = read_statistics(page, read_view(page, {}))
        dataset = curate(spec)
    assert shown.is_preview
    assert [(each["filter"], each["alone"]["clips"]) for each in shown.found["filters"]] == [("duration_s", 1)]
    for name in ("duration_s", "short_side", "rate_fps"):
        histogram = shown.found["formats"][name]["histogram"]
        assert (sum(histogram["clips"]), sum(histogram["kept"])) == (2, 1)

    assert read_usage(dataset.storage) is None
    for _ in range(2):
        add_usage(dataset.storage, usage_of(0.2, "gpus", 1, gpu_s=5400))
    write_report(dataset, "default")
    report = dataset.storage.read("report.html").decode()
    for words in ("GPU hours: 3.00 used (75 %), 1.00 idle", "The GPUs are the bottleneck", "Frame rate<code>"):
        assert words in report

"""Plans of corpora: arithmetic that can be checked by hand, on rates that a dataset has measured."""

import re
from pathlib import Path

import pyarrow as pa
import pytest
from click.testing import CliRunner

from curation.dataset.schema import CLIPS, SOURCES
from curation.dataset.segment import parquet_bytes
from curation.weights.implementations import IMPLEMENTATIONS
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.job._after_scoring import steps
from pipelines.job._model_costs import _WORK
from pipelines.job.plan import Node, make_plan
from pipelines.job.rates import PlanError, measured, with_estimates
from pipelines.report.costs import CpuTime, add_cpu_time
from pipelines.report.usage import StageUsage, Totals, Usage, add_usage
from pipelines.spec import parse_spec
from pipelines.spec.sections import Shards
from tests.pipelines.decisions import decide


@pytest.fixture
def sample(tmp_path: Path) -> Dataset:
    """100 s of video: 10 s of probing, cuts and so on, 40 s of text."""
    dataset = Dataset(tmp_path / "sample")
    row = {"source_uri": "a", "source_id": "a", "status": "ok", "duration_s": 100.0, "clips": 10, "kept_s": 80.0}
    row |= {"probe_s": 1.0, "cuts_s": 5.0, "clips_s": 3.0, "scores_s": 1.0, "text_s": 40.0}
    failed = {"source_uri": "b", "status": "failed", "duration_s": 5.0, "clips": 0, "cuts_s": 99.0}
    dataset.storage.write("sources/part-00000.parquet", parquet_bytes(pa.Table.from_pylist([row, failed], SOURCES)))
    clips = [{"clip_id": str(k), "source_id": "a", "start_pts": k, "media_size": 1000} for k in range(10)]
    dataset.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(clips, CLIPS)))
    return dataset


def spec(**scores: object):  # type: ignore[no-untyped-def]
    return parse_spec({"input": {"uris": ["x"]}, "scores": {"text": "ppocr"} | scores}, "test")


def test_a_plan_adds_up(sample: Dataset) -> None:
    rates = measured(spec(), sample)
    assert rates.cpu_s == pytest.approx({"probe": 0.01, "cuts": 0.05, "clips": 0.03, "scores": 0.01, "text": 0.4})
    plan = make_plan(spec(text={"actors": 1}), rates, 1000, node=Node(cpus=10, price_per_hour=2.0), nodes=10)
    assert plan.cpu_hours == pytest.approx(500)
    groups = {group.name: group for group in plan.groups}
    assert groups["text"].cpu_hours == pytest.approx(400)
    assert (groups["text"].actors, groups["text"].hours) == (1, pytest.approx(400))
    assert (plan.bottleneck, plan.hours) == ("text", pytest.approx(400))
    assert plan.balanced_hours == pytest.approx(5)
    assert (groups["text"].balanced, groups["sources"].balanced) == (80, 20)
    assert plan.total_cost == pytest.approx(plan.total_hours * 10 * 2)
    assert (plan.clips, plan.clip_hours, plan.clip_bytes) == pytest.approx((360_000, 800, 360_000_000))


def test_pools_that_the_spec_leaves_open_are_planned_by_their_cost(sample: Dataset) -> None:
    plan = make_plan(spec(), measured(spec(), sample), 1000, Node(cpus=10), nodes=10)
    assert {group.name: group.actors for group in plan.groups} == {"text": 80, "sources": 20}
    assert plan.hours == pytest.approx(plan.balanced_hours, rel=0.01)


def test_the_steps_after_scoring_are_counted_and_the_drivers_do_not_shrink_with_more_nodes(sample: Dataset) -> None:
    boxed = {"width": 640, "height": 480, "frames": 100, "rate_fps": 25.0, "picture_area": 0.5, "crop_area": 0.5}
    boxed |= {"crop_left": 0.0, "crop_top": 0.25, "crop_right": 1.0, "crop_bottom": 0.75}
    at_the_bottom = boxed | {"crop_top": 0.0, "codec": "h264"}
    first, second, *others = sample.clips().to_pylist()
    rows = [first | boxed, second | at_the_bottom, *others]
    sample.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(rows, CLIPS)))
    rates = measured(spec(), sample)
    assert (rates.sources, rates.small_bytes, rates.cropped_pixels) == pytest.approx((0.01, 100, 640 * (240 + 360)))
    cropping = parse_spec({"input": {"uris": ["x"]}, "decision": {"crop": "auto"}}, "test")
    few, many = (make_plan(cropping, rates, 1e4, Node(), nodes=nodes) for nodes in (1, 10))
    for (step, long), (_, short) in zip(few.after, many.after, strict=True):
        assert long == pytest.approx(short if step.on_driver else 10 * short)
    assert many.total_hours == pytest.approx(many.balanced_hours + sum(hours for _, hours in many.after))
    plain = make_plan(spec(), rates, 1e4, Node())
    assert {step.name for step, _ in few.after} - {step.name for step, _ in plain.after} == {"cropping"}
    add_cpu_time(sample.storage, CpuTime(shards_s=50.0))
    slow = make_plan(cropping, measured(spec(), sample), 1e4, Node(), nodes=1)
    assert sum(step.cpu_hours for step, _ in slow.after if step.name in ("shards", "cropping")) == pytest.approx(5000)
    in_headers = cropping.model_copy(update={"shards": Shards(header_crop=True)})
    assert "cropping" not in [
        step.name for step, _ in make_plan(in_headers, measured(spec(), sample), 1e4, Node()).after
    ]
    huge = make_plan(spec(), rates, 1e4, Node(), nodes=10**6)
    assert huge.total_hours > huge.driver_hours > huge.balanced_hours


def test_no_step_on_one_process_takes_an_hour_for_the_papers_corpus() -> None:
    found = steps(spec(), sources=490e6, clips=1.06e9, kept=653e6, small_bytes=0, kept_bytes=465e12, pixels=0)
    assert 0.5 < max(step.cpu_hours for step in found if step.on_driver) < 1


def test_tokens_are_planned_and_paid_where_a_server_writes_captions(tmp_path: Path) -> None:
    row = {"source_uri": "a", "source_id": "a", "status": "ok", "duration_s": 100.0, "clips": 10, "kept_s": 80.0}
    row |= {"cuts_s": 10.0, "captions_s": 1.0, "caption_tokens_in": 5000.0, "caption_tokens_out": 1000.0}
    dataset = Dataset(tmp_path / "sample")
    dataset.storage.write("sources/part-00000.parquet", parquet_bytes(pa.Table.from_pylist([row], SOURCES)))
    chat = {"roles": {"caption_short": "chat"}, "chat": {"base_url": "http://x/v1", "model": "y"}}
    asks = parse_spec({"input": {"uris": ["x"]}, "scores": {"text": "off"}, "models": chat}, "test")
    plan = make_plan(asks, measured(asks, dataset), 1000, Node(price_of_tokens=(0.5, 2.0)))
    assert plan.tokens == pytest.approx((180e6, 36e6))
    assert plan.tokens_cost == pytest.approx(180 * 0.5 + 36 * 2)
    assert make_plan(spec(text="off"), measured(spec(), dataset), 1000, Node()).tokens is None


def test_a_stage_that_the_spec_has_off_is_not_planned(sample: Dataset) -> None:
    plan = make_plan(spec(text="off"), measured(spec(), sample), 1000, Node(cpus=10), within_h=6)
    assert plan.cpu_hours == pytest.approx(100)
    assert sum(group.cpu_hours for group in plan.groups) == pytest.approx(100)
    assert plan.nodes == 2


def test_the_nodes_follow_from_the_time(sample: Dataset) -> None:
    plan = make_plan(spec(), measured(spec(), sample), 1000, Node(cpus=10), within_h=6)
    assert plan.nodes == 9
    assert plan.balanced_hours <= 6


def test_models_are_planned_for_the_clips_that_a_decision_keeps(sample: Dataset) -> None:
    clips = sample.clips().to_pylist()
    for k, clip in enumerate(clips):
        clip |= {"motion_coarse": k / 10, "duration_s": 8.0, "nsfw_model": "open_nsfw", "nsfw": [k / 10.0] * 3}
    sample.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(clips, CLIPS)))
    [ok, _] = sample.sources().to_pylist()
    sources = pa.Table.from_pylist([ok | {"images_s": 20.0}], SOURCES)
    sample.storage.write("sources/part-00000.parquet", parquet_bytes(sources))
    decide(sample, {"motion.coarse": {"min": 0.75}}, "moving")
    decide(sample, {"nsfw": {"max": 0.15}}, "safe")
    job = parse_spec({"input": {"uris": ["x"]}, "models": {"roles": {"nsfw": "open_nsfw"}}}, "test")
    every, moving, safe = (measured(job, sample, name) for name in (None, "moving", "safe"))
    assert (every.cpu_s["images"], every.clips, every.kept) == pytest.approx((0.2, 0.1, 0.8))
    assert (moving.cpu_s["images"], moving.clips, moving.kept) == pytest.approx((0.04, 0.02, 0.16))
    assert moving.cpu_s["text"] == every.cpu_s["text"], "what comes before the models runs on all clips"
    assert safe.cpu_s["images"] == every.cpu_s["images"], "the decision itself needs their scores"


@pytest.mark.parametrize(("expensive", "clips"), [("all", 9), ("kept", 5)])
def test_a_model_that_scored_few_clips_is_priced_for_those_that_the_job_would_give_it(
    sample: Dataset, expensive: str, clips: int
) -> None:
    rows = [clip | {"motion_coarse": k / 10, "duration_s": 8.0} for k, clip in enumerate(sample.clips().to_pylist())]
    rows[0] |= {"gate": "motion.coarse"}
    for clip in rows[-2:]:
        clip |= {"motion_flow_model": "dis", "motion_flow": 1.0}
    sample.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(rows, CLIPS)))
    sources = pa.Table.from_pylist([sample.sources().to_pylist()[0] | {"flow_s": 20.0}], SOURCES)
    sample.storage.write("sources/part-00000.parquet", parquet_bytes(sources))
    decide(sample, {"motion.coarse": {"min": 0.45}, "motion.flow": {"min": 0}}, "default")
    data = {"input": {"uris": ["x"]}, "models": {"roles": {"flow": "dis"}}, "scores": {"expensive": expensive}}
    rates = measured(parse_spec(data, "test"), sample)
    assert (rates.scaled, rates.cpu_s["flow"]) == ({"flow": (2, clips)}, pytest.approx(clips * 10 / 100))
    assert rates.kept == pytest.approx(2 * 8 / 100), "what comes out is what the job's decision keeps"


def test_a_pool_that_grows_is_planned_with_its_maximum(sample: Dataset) -> None:
    plan = make_plan(
        spec(text={"implementation": "craft", "actors": [1, 80]}), measured(spec(), sample), 1000, Node(10), nodes=10
    )
    groups = {group.name: group for group in plan.groups}
    assert (groups["text"].actors, groups["text"].hours) == (80, pytest.approx(5))
    assert plan.hours == plan.balanced_hours == pytest.approx(5)


def test_what_was_not_measured_is_not_guessed(sample: Dataset, tmp_path: Path) -> None:
    rates = measured(spec(), sample)
    without = {stage: rate for stage, rate in rates.cpu_s.items() if stage != "text"}
    with pytest.raises(PlanError, match="text did not run in the measured dataset"):
        make_plan(spec(), type(rates)(without, 0.1, 0.8, 100, 100), 1, Node())
    with pytest.raises(PlanError, match="too few CPUs"):
        make_plan(spec(text={"cpus": 4}), rates, 1, Node(cpus=2), nodes=8)
    with pytest.raises(PlanError, match="no finished source"):
        measured(spec(), Dataset(tmp_path / "nothing"))


def test_the_command_plans_the_papers_corpus(sample: Dataset, tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("{input: {uris: films}, scores: {text: {actors: 1}}}")
    arguments = ["plan", str(tmp_path / "job.yaml"), "--measured", str(sample)]
    result = CliRunner().invoke(main, [*arguments, "--years", "212", "--within", "30", "--price", "1", "--details"])
    assert result.exit_code == 0, result.output
    text = result.output.replace("\u202f", "")
    assert re.match(r"time   29\.\d days for 1858392 h of video", text)
    assert re.search(r"cost   \d+ for the nodes, 932776 CPU hours", text)
    assert re.search(r"first set scores.text.actors to 10\d+, or it takes 85 years", text)
    assert "929196 in the actors, 3580 after scoring" in text
    assert "partitions         7 at once" in text
    assert "merge, choosing the videos" in text.partition("on one process")[2]
    assert max(map(len, text.splitlines())) < 100, "no column is broken into two lines"
    assert CliRunner().invoke(main, arguments).output == ("clipmill: say how much video there is: --years or --hours\n")


@pytest.mark.parametrize(("nodes", "waits"), [(96, False), (10**6, True)])
def test_the_printed_times_add_up_to_the_total(sample: Dataset, tmp_path: Path, nodes: int, waits: bool) -> None:
    (tmp_path / "job.yaml").write_text("{input: {uris: films}}")
    arguments = ["plan", f"{tmp_path}/job.yaml", "--measured", str(sample), "--years", "212", "--nodes", str(nodes)]
    arguments.append("--details")
    result = CliRunner().invoke(main, arguments, catch_exceptions=False, env={"COLUMNS": "50"})
    rows, units = (
        result.output.partition("actors as balanced")[2].partition("comes out")[0],
        {"days": 24, "h": 1, "min": 1 / 60},
    )
    assert rows, result.output
    *hours, total = (float(n) * units[unit] for n, unit in re.findall(r"([\d.]+) (days|h|min)\b", rows))
    assert sum(hours) == pytest.approx(total, rel=0.03)
    assert ("for the driver to commit" in rows) == waits


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--hours", "nan"], "'nan' is not a number"),
        (["--hours", "inf"], "inf is not in the range"),
        (["--hours", "1e-320"], "is not in the range"),
        (["--years", "1e300"], "1e+300 is not in the range"),
        (["--hours", "1", "--price", "nan"], "'nan' is not a number"),
        (["--hours", "1", "--within", "1e-320"], "is not in the range"),
        (["--hours", "1e13", "--within", "0.001", "--node-cpus", "1e5", "--price", "1e9"], None),
        (["--hours", "1e13", "--within", "0.001", "--node-cpus", "1"], None),
        (["--hours", "0.001", "--nodes", "1000000", "--price", "0"], None),
    ],
)
def test_numbers_beyond_all_corpora_are_refused_and_others_planned(
    sample: Dataset, tmp_path: Path, options: list[str], message: str | None
) -> None:
    (tmp_path / "job.yaml").write_text("input: {uris: films}\n")
    result = CliRunner().invoke(main, ["plan", str(tmp_path / "job.yaml"), "--measured", str(sample), *options])
    assert result.exit_code == (2 if message else 0), result.output
    assert (message or "of storage") in result.output


def test_stages_that_ran_on_gpus_are_placed_on_the_planned_cards(sample: Dataset) -> None:
    totals = Totals(cpu_s=40.0, gpu_s=80.0, segments=10)
    add_usage(sample.storage, Usage([StageUsage("text", "scores.text", "gpus", 1, 1.0, 0, totals)]))
    rates, node = measured(spec(), sample), Node(cpus=64, gpus=8, gpu_gb=24)
    plan = make_plan(spec(text="craft"), rates, 1000, node, nodes=25)
    text = next(group for group in plan.groups if group.name == "text")
    assert (text.gpu_hours, text.actors, plan.bottleneck) == (pytest.approx(800), 200, "text")
    assert plan.hours == plan.balanced_hours == pytest.approx(4)
    assert make_plan(spec(text={"implementation": "craft", "actors": 2}), rates, 1000, node).hours == pytest.approx(400)
    assert make_plan(spec(text="craft"), rates, 1000, node, within_h=10).nodes >= 10
    with pytest.raises(PlanError, match="text ran on GPUs in the measured dataset; give --node-gpus"):
        make_plan(spec(text="craft"), rates, 1000, Node())
    with pytest.raises(PlanError, match="text would not fit on 8 GPUs of 1 GB"):
        make_plan(spec(text="craft"), rates, 1000, Node(gpus=8, gpu_gb=1))


def answer(sample: Dataset, tmp_path: Path, models: str, *options: str) -> list[str]:
    (tmp_path / "job.yaml").write_text(f"{{input: {{uris: films}}, models: {models}}}")
    arguments = ["plan", f"{tmp_path}/job.yaml", "--measured", str(sample), "--hours", "100000", "--nodes", "4"]
    result = CliRunner().invoke(main, [*arguments, "--node-gpus", "8", *options], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output.splitlines()


def test_four_lines_say_that_a_job_without_models_leaves_the_gpus_idle(sample: Dataset, tmp_path: Path) -> None:
    lines = answer(sample, tmp_path, "{}", "--node-cpus", "112")
    assert [line.split()[0] for line in lines] == ["time", "cost", "limit", "uses"]
    assert lines[2] == "limit  the cores: 100% of their time goes to decoding, cutting and scoring"
    assert lines[3] == "uses   448 of 448 cores and none of 32 GPUs: no model of this job runs on one"


def test_captions_that_no_gpu_has_run_are_estimated_and_called_so(sample: Dataset, tmp_path: Path) -> None:
    fast, slow = (answer(sample, tmp_path, "{profile: large}", "--gpu", card) for card in ("H100", "t4"))
    assert "GPU hours" in fast[1]
    assert fast[2].startswith("limit  the cores")
    assert slow[2].startswith("limit  the GPUs")
    assert slow[2].endswith("goes to captions")
    assert fast[4] == "estimated for the H100 from the models' arithmetic, not measured: flow, captions, images"


@pytest.mark.parametrize("profile", ["offline", "small", "paper", "large"])
def test_every_profile_is_priced_without_a_run_of_its_models(sample: Dataset, tmp_path: Path, profile: str) -> None:
    assert "not measured: " in answer(sample, tmp_path, f"{{profile: {profile}}}")[4]


def test_a_stage_that_has_run_on_a_gpu_or_is_kept_from_them_is_not_estimated(sample: Dataset) -> None:
    totals = Totals(cpu_s=40.0, gpu_s=80.0, segments=10)
    add_usage(sample.storage, Usage([StageUsage("text", "scores.text", "gpus", 1, 1.0, 0, totals)]))
    data = {"input": {"uris": ["x"]}, "models": {"profile": "paper"}, "resources": {"flow": {"gpus": 0}}}
    job = parse_spec(data, "test")
    assert with_estimates(job, measured(job, sample), 989).estimated == ("captions", "images")


def test_the_models_of_the_estimates_exist() -> None:
    assert _WORK.keys() <= {name for models in IMPLEMENTATIONS.values() for name in models}

"""Training runs in the service's queue. Ray obeys the test, and the trainer's checks are the real ones."""

import json
import shutil
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from curation.dataset.versions import Hold, Versions
from curation.fetch.input_policy import VARIABLE, InputPolicy
from curation.storage.storage import Storage
from pipelines.commands.main import main
from pipelines.job.cluster.ray_jobs import Reservation
from pipelines.service.client import Client
from pipelines.service.training.runs import run_policy
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.kill_points import files
from tests.pipelines.service.stepped_service import LOCAL, Service, exported_job, refused

RUN = {
    "output": "runs/first",
    "data": {"shards": ["corpus/shards/default"], "workers": 1},
    "model": {"size": "tiny", "autoencoder": "haar-1", "text_encoder": "untrained"},
    "stages": [{"name": "images", "task": "text_to_video", "frames": 1, "height": 16, "width": 16, "steps": 10,
                "global_batch": 2, "uncaptioned": "train"}],
}  # fmt: skip
pytestmark = pytest.mark.usefixtures("trainer_in_process")


@pytest.fixture(scope="module")
def corpus(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return exported_job(Service(tmp_path_factory.mktemp("corpus"), FakeRay()))


@pytest.fixture
def service(tmp_path: Path, corpus: Path) -> Service:
    shutil.copytree(corpus, tmp_path / "data/corpus")
    return Service(tmp_path, FakeRay())


def submit(service: Service, route: str = "/api/runs", **more: object):
    return service.http.post(route, json={"run_file": yaml.safe_dump(RUN)} | more)


def start(service: Service, run: str = "first", cpus: float = 2) -> None:
    service.jobs.tick()
    service.ray.set(run, "RUNNING")
    service.ray.reserved[run] = Reservation(cpus)
    service.jobs.tick()


def train_to(folder: Path, step: int) -> None:
    """Write what a run has when it has saved this step."""
    position, began = [1, step, "images"], time.time() - 3.0 * step
    attempt = {"id": "a", "ranks": 1, "began": began, "outcome": "running", "reached": position, "saved": position}
    (folder / "attempts.json").write_text(json.dumps({"attempts": [attempt]}))
    (folder / "01-images").mkdir(exist_ok=True)
    lines = [json.dumps({"step": each, "time": began + 3.0 * each, "loss": 0.5}) for each in range(1, step + 1)]
    (folder / "01-images/metrics.jsonl").write_text("\n".join([*lines, '{"step": ']))


def test_the_commands_work_for_a_run_as_for_a_job(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pipelines.commands.submit.Client", lambda address: Client(LOCAL, service.http))
    monkeypatch.chdir(service.folder)
    Path("run.yaml").write_text(yaml.safe_dump(RUN))

    def clipmill(line: str) -> str:
        return CliRunner().invoke(main, line.split(), catch_exceptions=False).output

    assert clipmill("submit run.yaml --workers 1:2 --set stages.0.steps=20") == "first\n"
    assert "first   queued" in clipmill("list")
    start(service)
    ((text, workers, gpus),) = service.ray.runs
    sent, folder = yaml.safe_load(text), service.folder / "data/first"
    assert (sent["output"], workers, gpus) == (str(folder), "1:2", False)
    assert sent["data"]["shards"] == [str(service.folder / "data/corpus/shards/default")]
    assert json.loads(service.ray.environments[0][VARIABLE])["roots"][0] == str(service.folder / "data")
    train_to(folder, 4)
    assert clipmill("status first").startswith("running, images (stage 1 of 1), step 4 of 20, loss 0.5000, about 48")
    assert f"log of {folder}" in clipmill("logs first")
    assert clipmill("stop first") == "first stopping\n"
    service.jobs.tick()
    service.jobs.tick()
    assert "compute.micro_batch: 0; at least 1" in clipmill("resume first --set compute.micro_batch=0")
    assert "data.only: /secret: not below" in clipmill("resume first --set data.only=/secret")
    assert "keeps its folder" in clipmill("resume first --set output=other")
    assert clipmill("resume first --set workers=2 --set compute.micro_batch=1") == "first queued\n"
    service.jobs.tick()
    assert (yaml.safe_load(service.ray.runs[1][0])["compute"]["micro_batch"], service.ray.runs[1][1]) == (1, "2")
    assert "clipmill train run.yaml --ray" in clipmill("submit run.yaml --ray")
    assert "go with a run file" in clipmill("submit films -o more --workers 2")
    assert "The queue is paused" in clipmill("stop --queue")
    assert service.jobs.paused_by == "local"
    assert "moves again" in clipmill("resume --queue")
    assert "name a job" in clipmill("stop")


@pytest.mark.parametrize(
    ("order", "status", "words"),
    [
        ({"run_file": "a: [b"}, 422, "run file: "),
        ({"run_file": "a: &a 1\nb: *a"}, 422, "train render"),
        ({"run_file": "stages: !!python/object/apply:os.getcwd []"}, 422, "python/object"),
        ({"changes": ["output=../elsewhere"]}, 422, "is not a name"),
        ({"changes": ["output=/tmp/elsewhere"]}, 422, "is not a name"),
        ({"changes": ["output=memory://elsewhere"]}, 422, "is not a name"),
        ({"name": "corpus"}, 409, "taken by a job"),
        ({"name": "foreign"}, 409, "is not empty"),
        ({"changes": ["stages.0.stepz=1"]}, 422, "stepz"),
        ({"changes": ["stages.0.frames=5000"]}, 422, "stage images"),
        ({"changes": ["stages.0.height=100000", "stages.0.width=100000"]}, 422, "cannot fit any machine"),
        ({"changes": ["data.shards=[nowhere]"]}, 422, "no shard there"),
        ({"changes": ["data.shards=[/secret]"]}, 403, "data.shards.0: /secret: not below"),
        ({"changes": ["data.shards=[secret]"], "folder": "/"}, 422, "/data/secret: no shard there"),
        ({"changes": ["model.start=svd-xt"]}, 422, "svd-xt is not there"),
        ({"changes": ["compute.replicate=2"]}, 422, "do not divide 1 rank"),
        ({"workers": "2:1"}, 422, "a range such as"),
        ({"workers": "1; echo"}, 422, "a range such as"),
        ({"workers": 5}, 422, "too few CPUs"),
        ({"gpus": True}, 422, "too few GPUs"),
    ],
)
def test_a_bad_run_is_refused_and_leaves_nothing(service: Service, order: dict, status: int, words: str) -> None:
    (service.folder / "data/foreign/01-images").mkdir(parents=True)
    refused(submit(service, **order), status, words)
    assert {path.name for path in (service.folder / "data").iterdir()} == {"corpus", "foreign"}


def link_to_outside(path: Path, service: Service) -> None:
    path.symlink_to(path.rename(service.folder / "outside"))


@pytest.mark.parametrize(
    ("shards", "link"),
    [
        ("split", "split/validation"),
        ("split/train", "split/validation/000000.tar"),
        ("split", "split/train/000000.index.parquet"),
        ("corpus/versions/default/march", "corpus/shards/default"),
    ],
)
def test_a_file_that_is_found_from_the_shards_is_checked_too(service: Service, shards: str, link: str) -> None:
    data = service.folder / "data"
    for split in ("train", "validation"):
        shutil.copytree(data / "corpus/shards/default", data / "split" / split)
    versions = Versions(Storage(data / "corpus"), "default")
    versions.take(Hold("march", versions.newest(), "run"))
    link_to_outside(data / link, service)
    refused(submit(service, changes=[f"data.shards=[{shards}]"]), 403, "not below any of the inputs")


def test_a_run_does_not_follow_a_link_that_is_made_after_its_start(service: Service, monkeypatch) -> None:
    from model.data.shards import member_of, open_shard

    monkeypatch.setenv(VARIABLE, InputPolicy.of([str(service.folder / "data")]).dumps())
    tar = service.folder / "data/corpus/shards/default/000000.tar"
    row = open_shard(str(tar)).table.to_pylist()[0]
    link_to_outside(tar, service)
    with pytest.raises(PermissionError, match=r"000000\.tar: not below"):
        member_of(str(tar), row, "media")


@pytest.mark.parametrize("allowed", ["shards/default", "shards/default/000000.tar"])
def test_it_is_enough_that_the_shards_are_allowed(service: Service, corpus: Path, allowed: str) -> None:
    service.jobs.policy = InputPolicy.of([str(corpus / allowed)])
    answer = submit(service, changes=[f"data.shards=[{corpus / allowed}]"])
    assert answer.status_code == 201, answer.text


def test_a_relative_path_may_be_one_of_the_submitter(service: Service, corpus: Path) -> None:
    shutil.copytree(corpus, service.folder / "films/corpus")
    assert submit(service, folder=str(service.folder / "films")).json()["reads"] == []
    shards = service.http.get("/api/jobs/first").json()["spec"]["data"]["shards"]
    assert shards == [str(service.folder / "films/corpus/shards/default")]


def test_what_only_a_dataset_can_do_is_refused_for_a_run(service: Service) -> None:
    submit(service)
    service.jobs.cancel("first")
    for route, body in {"score": {}, "inputs": {"uris": ["a"]}, "exports": {"trainer": "folder"}}.items():
        refused(service.http.post(f"/api/jobs/first/{route}", json=body), 409, "is a training run")
    refused(service.http.post("/api/jobs", json=RUN), 422, "/api/runs")


def test_whoever_waits_is_told_for_whom(service: Service) -> None:
    service.submit("cuts")
    submit(service, workers="1:2")
    service.jobs.tick()
    service.ray.set("first", "RUNNING")
    service.ray.reserved["first"] = Reservation(4, is_pending=True)
    service.jobs.tick()
    waiting = service.jobs.get("first")
    assert (waiting.state, waiting.waits_for) == (
        "starting",
        "waits for 4 CPUs at once, until there is room beside cuts",
    )
    service.ray.set("cuts", "SUCCEEDED", 0)
    start(service, cpus=4)
    service.submit("later")
    service.jobs.tick()
    assert (service.state("first"), service.state("later")) == ("running", "queued")
    assert service.jobs.get("later").waits_for.endswith("of which first needs 4")


def test_no_job_starts_while_a_range_has_yet_to_ask_for_its_workers(service: Service) -> None:
    submit(service, workers="1:2")
    service.jobs.tick()
    service.submit("cuts")
    service.jobs.tick()
    assert service.jobs.get("cuts").waits_for == "waits until first has asked for its workers"
    start(service, cpus=1)
    assert service.state("cuts") == "starting"


def test_a_run_whose_turn_comes_during_an_export_does_not_train_on_it(service: Service, monkeypatch) -> None:
    from model.data.shards import DataError
    from model.training.run_file.config_file import load_config
    from model.training.stage_data.run_data import RunData

    submit(service)
    config = load_config(service.folder / "data/first/run.yaml")
    (service.folder / "data/corpus/shards/default/index.json").unlink()
    monkeypatch.setenv(VARIABLE, InputPolicy((str(service.folder),)).dumps())
    with pytest.raises(DataError, match="is being written"):
        RunData(config.output).hold(config)


@pytest.mark.parametrize("is_own", [True, False])
def test_a_run_may_update_only_its_owners_shards_and_a_check_updates_none(service: Service, is_own: bool) -> None:
    corpus = service.folder / "data/corpus"
    clipmill.open(corpus, "default")[:1].drop()
    before = files(corpus / "shards")
    assert service.http.get("/api/jobs/corpus/recipe", params={"size": "tiny"}).status_code == 200
    assert submit(service).status_code == 201
    assert files(corpus / "shards") == before
    if not is_own:
        service.jobs.store.write(service.jobs.get("corpus").record.but(owner="somebody else"))
    with mock.patch.object(service.ray, "submit_run") as submitted:
        service.jobs.tick()
    policy = json.loads(submitted.call_args.kwargs["environment"][VARIABLE])
    assert policy["writable"] == ([str(corpus)] if is_own else [])


def test_a_run_gets_the_gpus_that_a_job_can_give_up(service: Service) -> None:
    service.ray.cpus, service.ray.gpus = 32, 4
    assert service.submit("cuts").json()["gpus"] == 0
    assert service.submit("text", scores={"text": "craft"}).json()["gpus"] == 1
    service.jobs.tick()
    assert submit(service, name="all", workers=4).json()["waits_for"].endswith("has 4, of which text needs 1")
    service.jobs.cancel("all")
    submit(service, workers=3)
    service.jobs.tick()
    assert [(workers, gpus) for _, workers, gpus in service.ray.runs] == [("3", True)]


def test_a_run_outlives_the_service_and_is_restarted_as_long_as_it_saves(service: Service) -> None:
    submit(service)
    start(service)
    service = Service(service.folder, service.ray)
    service.jobs.tick()
    assert (service.state("first"), len(service.ray.runs)) == ("running", 1)
    for step in (1, 2, 3, 4, 4):
        train_to(service.folder / "data/first", step)
        service.ray.jobs.clear()  # Ray's head was restarted
        start(service)
        assert service.state("first") == "running"
    assert len({each["CLIPMILL_RUN_ID"] for each in service.ray.environments}) == 1
    service.ray.jobs.clear()
    service.jobs.tick()
    assert service.jobs.get("first").record.message == "Ray lost the job, 3 times without a new checkpoint"


@pytest.mark.parametrize(("last_words", "state"), [("Error: stage one cannot fit", "failed"), ("Aborted", "starting")])
def test_only_the_trainers_own_error_ends_a_run(service: Service, last_words: str, state: str) -> None:
    submit(service)
    start(service)
    service.ray.last_words = last_words
    service.ray.set("first", "FAILED", 1)
    service.jobs.tick()
    assert service.state("first") == state
    assert (service.jobs.get("first").record.message == "stage one cannot fit") == (state == "failed")


def test_a_stop_that_could_not_save_says_so(service: Service) -> None:
    submit(service)
    start(service)
    service.ray.last_words = "Error: the checkpoint cannot be written"
    service.jobs.cancel("first")
    service.jobs.tick()
    service.jobs.tick()
    assert service.jobs.get("first").record.message == "the checkpoint cannot be written"


def test_a_run_may_read_every_bucket_that_a_job_may(tmp_path: Path) -> None:
    assert run_policy(InputPolicy.of(["s3://"]), Storage(tmp_path)).roots == (str(tmp_path), "s3:")


def test_a_paused_queue_starts_nothing_even_after_a_restart(service: Service) -> None:
    submit(service)
    start(service)
    assert service.http.post("/api/queue/pause").json() == {"paused_by": "local"}
    assert service.submit("next").status_code == 201
    service = Service(service.folder, service.ray)
    service.jobs.tick()
    assert service.state("first") == "running"
    assert service.jobs.get("next").waits_for == "waits for the queue, which local has paused"
    service.http.post("/api/queue/resume")
    service = Service(service.folder, service.ray)
    service.jobs.tick()
    assert service.state("next") == "starting"


def test_a_run_holds_its_dataset_from_its_submission_until_it_is_deleted(service: Service) -> None:
    from model.training.run_file.config_file import load_config
    from model.training.stage_data.run_data import RunData

    assert submit(service).json()["reads"] == ["corpus"]
    refused(service.http.delete("/api/jobs/corpus"), 409, "the training run first of local reads it")
    config = load_config(service.folder / "data/first/run.yaml")
    RunData(config.output).hold(config)
    assert len(service.jobs.holders("corpus")) == 1
    service.jobs.cancel("first")
    assert service.http.delete("/api/jobs/first").status_code == 204
    assert not Versions(Storage(service.folder / "data/corpus"), "default").holds()


@pytest.mark.parametrize("size", ["mini", "tiny"])
def test_the_recipe_passes_the_check_as_it_is(service: Service, size: str) -> None:
    text = service.http.get("/api/jobs/corpus/recipe", params={"size": size}).json()["run_file"]
    checked = submit(service, "/api/runs/check", run_file=text).json()
    assert checked["name"] == f"corpus-{size}", checked
    assert [job.record.id for job in service.jobs.list()] == ["corpus"]
    refused(service.http.get("/api/jobs/corpus/recipe", params={"hold": "paper"}), 422, "has no shards")


def test_the_recipe_of_a_kept_version_reads_that(service: Service) -> None:
    root = service.folder / "data/corpus"
    assert CliRunner().invoke(main, ["export", str(root), "--keep", "paper"]).exit_code == 0
    text = service.http.get("/api/jobs/corpus/recipe", params={"size": "tiny", "hold": "paper"}).json()["run_file"]
    assert [stage["data"] for stage in yaml.safe_load(text)["stages"]] == 3 * [
        {"shards": [f"{root}/versions/default/paper"]}
    ]
    assert submit(service, run_file=text).status_code == 201


def test_a_range_that_never_asks_for_its_workers_does_not_block_the_queue(service: Service, monkeypatch) -> None:
    submit(service, workers="1:2")
    service.jobs.tick()
    service.submit("cuts")
    now = time.monotonic()
    for waited_s, state in ((30, "queued"), (130, "starting")):
        clock = SimpleNamespace(monotonic=lambda later=now + waited_s: later)
        monkeypatch.setattr("pipelines.service.jobs.scheduler.time", clock)
        service.jobs.tick()
        assert service.state("cuts") == state


@pytest.mark.parametrize("pattern", ["{corpus,copy}/shards/default", "co*/shards/default/*.tar"])
def test_a_queued_run_holds_every_dataset_of_a_pattern(service: Service, corpus: Path, pattern: str) -> None:
    shutil.copytree(corpus, service.folder / "data/copy")
    assert submit(service, changes=[f"data.shards=['{pattern}']"]).json()["reads"] == ["copy", "corpus"]
    refused(service.http.delete("/api/jobs/corpus"), 409, "the training run first of local reads it")


def test_the_hold_of_a_run_with_a_similar_output_does_not_hide_a_queued_run(service: Service) -> None:
    versions = Versions(Storage(service.folder / "data/corpus"), "default")
    versions.take(Hold("run-1", versions.newest(), "run", f"{service.folder}/data/first (copy)"))
    submit(service)
    assert [each["id"] for each in service.http.get("/api/jobs/corpus/holders").json()] == [
        "default/run-1",
        "run:first",
    ]


def test_a_model_that_another_run_starts_from_is_not_trained_further_unasked(service: Service) -> None:
    def resume(change: str, query: str = ""):
        return service.http.post(f"/api/jobs/first/resume{query}", json={"changes": [change]})

    submit(service)
    service.jobs.cancel("first")
    (service.folder / "data/first/01-images/model").mkdir(parents=True)
    submit(service, name="second", changes=["model.start=first/01-images/model"])
    before = service.jobs.get("first"), service.jobs.settings("first")
    refused(resume("stages.0.steps=20"), 409, "the training run second of local reads it")
    assert (service.jobs.get("first"), service.jobs.settings("first")) == before
    assert resume("workers=2").json()["state"] == "queued"
    service.jobs.cancel("first")
    assert resume("stages.0.steps=20", "?despite=run:second").json()["state"] == "queued"

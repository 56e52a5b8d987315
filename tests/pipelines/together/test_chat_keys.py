"""A variable of the environment goes only to a chat server for which this user has named it."""

import shutil
from unittest.mock import patch

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from curation.fetch.input_policy import InputPolicy
from pipelines.commands.main import main
from pipelines.job.cluster.ray_jobs import RayJobs
from pipelines.spec import chat_keys
from pipelines.spec.changes import job_models, resolve
from tests.chat_server import KEY, MODEL, ChatServer, serving
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.service.stepped_service import Service, refused
from tests.pipelines.together.numbered_videos import write_video

REFUSAL = "has not sent its variable MY_TOKEN to"


def become(user, folder, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder / user))
    monkeypatch.setattr(chat_keys, "_named_here", set())


def run(*words):
    return CliRunner().invoke(main, list(map(str, words)))


def models(server):
    return {"roles": {"caption_short": "chat"}, "chat": {"base_url": server.url, "model": MODEL, "key": "MY_TOKEN"}}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """A dataset that Ann has captioned with her key."""
    root = tmp_path_factory.mktemp("keys")
    (root / "videos").mkdir()
    write_video(root / "videos/0.mp4", 0)
    with serving(ChatServer()) as server, in_process(), pytest.MonkeyPatch.context() as monkeypatch:
        server.key = KEY
        monkeypatch.setenv("MY_TOKEN", KEY)
        become("ann", root, monkeypatch)
        keys = {"models": models(server), "scores": {"text": "off"}}
        clipmill.curate(root / "videos", root / "out", preset="none", progress=False, **keys)
        yield root, server


@pytest.fixture
def given(made, tmp_path, monkeypatch):
    """The dataset as somebody else has it, who has a variable of that name too."""
    become("bob", tmp_path, monkeypatch)
    monkeypatch.chdir(tmp_path)
    made[1].asked.clear()
    return shutil.copytree(made[0] / "out", tmp_path / "out")


@pytest.mark.parametrize(
    "command",
    [
        "score out",
        "score out --set models.chat.key=MY_TOKEN",
        "score out --set models.chat.base_url=SERVER",
        "curate out/job.yaml -o out",
        "curate out/job.yaml -o copy",
        "curate --add -o out",
        "concept out bird --ask Bird?",
    ],
)
def test_a_dataset_does_not_choose_where_a_key_goes(made, given, command):
    result = run(*command.replace("SERVER", made[1].url).split())
    assert result.exit_code != 0
    assert REFUSAL in result.output
    assert f"add MY_TOKEN@{made[1].url} to" in result.output
    assert made[1].asked == []


@pytest.mark.parametrize(
    "command", ["score out", "curate out/job.yaml", "curate --add -o out", "concept out b --ask B?"]
)
def test_nor_where_frames_go_without_a_key(made, given, command, monkeypatch):
    monkeypatch.setattr(chat_keys, "_THIS_MACHINE", ())
    (given / "job.yaml").write_text((given / "job.yaml").read_text().replace("key: MY_TOKEN", "key: null"))
    result = run(*command.split())
    assert (result.exit_code != 0, made[1].asked) == (True, [])
    assert f"has not sent frames to {made[1].url}" in result.output
    assert "has not sent" not in run("score", "out", "--set", f"models.chat.base_url={made[1].url}").output


def test_neither_does_it_for_python_an_export_or_a_cluster(given):
    with pytest.raises(clipmill.Refused, match=REFUSAL):
        clipmill.score(given, progress=False)
    assert job_models(clipmill.open(given).dataset)["caption_short"].options["server"].key is None
    with patch.object(RayJobs, "_start") as start:
        RayJobs().submit(resolve(str(given), ()))
    assert start.call_args.args[-1] == {chat_keys.VARIABLE: ""}


def test_on_a_cluster_a_spec_file_allows_nothing(made, given, monkeypatch):
    shutil.copy(given / "job.yaml", "job.yaml")
    monkeypatch.setenv(chat_keys.VARIABLE, "")
    assert REFUSAL in run("curate", "job.yaml", "-o", "out").output
    monkeypatch.setenv(chat_keys.VARIABLE, f"MY_TOKEN@{made[1].url}/")
    assert run("curate", "job.yaml", "-o", "out").exit_code == 0


def test_a_user_names_both_once(made, given, tmp_path, monkeypatch):
    both = ["--set", "models.chat.key=MY_TOKEN", "--set", f"models.chat.base_url={made[1].url}"]
    assert run("score", "out", *both).exit_code == 0
    become("bob", tmp_path, monkeypatch)
    assert run("score", "out").exit_code == 0


def test_the_own_dataset_asks_nothing_also_when_its_server_moves(made, given, monkeypatch):
    become("ann", made[0], monkeypatch)
    assert run("curate", "out/job.yaml", "-o", "out").exit_code == 0
    with serving(ChatServer()) as moved:
        moved.key = KEY
        assert run("score", "out", "--set", f"models.chat.base_url={moved.url}").exit_code == 0
        job = yaml.safe_load((given / "job.yaml").read_text())
        job["models"]["chat"]["base_url"] = [moved.url, f"{moved.url}/other"]
        (given / "job.yaml").write_text(yaml.safe_dump(job))
        assert REFUSAL in run("score", "out").output


def test_the_users_of_a_service_send_only_the_keys_that_its_operator_allows(made, given, tmp_path, monkeypatch):
    root, server = made
    service = Service(tmp_path, FakeRay())
    service.jobs.policy = InputPolicy.of([str(root / "videos"), server.url])
    spec = {"input": {"uris": [str(root / "videos")]}, "output": "job", "scores": {"text": "off"}}
    refused(service.http.post("/api/jobs", json=spec | {"models": models(server)}), 422, REFUSAL)
    monkeypatch.setenv(chat_keys.VARIABLE, f"MY_TOKEN@{server.url}")
    assert service.http.post("/api/jobs", json=spec | {"models": models(server)}).status_code == 201

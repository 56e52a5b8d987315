"""Fields as columns of a dataset, and datasets whose captions were made before `read_once`."""

import shutil

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from curation.scorers.captions import local
from curation.scorers.captions.answers.check import Written
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.spec.changes import resolve
from tests.chat_server import MODEL, ChatServer, in_schema, serving
from tests.curation import tiny_vlm
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job

SETTINGS = {"decision": {"preset": "none"}, "scores": {"motion": "off", "text": "off"}, "shards": {"write": False}}


@pytest.fixture(scope="module")
def server():
    with in_process(), serving(ChatServer(in_schema)) as started:
        yield started


def models(server, **more):
    chat = {"base_url": [server.url], "model": MODEL, "frames": 2, "size": 64}
    return {"roles": {"caption_short": "chat", "caption_long": "chat"}, "chat": chat, **more}


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    for name, shot in {"first/rabbit": ("bunny", 60), "second/taxi": ("bikes.1", 60)}.items():
        (folder / name).parent.mkdir()
        make_film(folder / f"{name}.mp4", [Shot(*shot)], size=(256, 144))
    return folder


@pytest.fixture(scope="module")
def captioned(videos, server, tmp_path_factory):
    out = tmp_path_factory.mktemp("fields") / "out"
    return curate(job(videos, out, **SETTINGS, models=models(server, fields="default"))).storage.local()


def run(*arguments, exit_code=0):
    result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def column(root, name):
    return sorted(clipmill.open(root).to_arrow([name])[name].to_pylist(), key=str)


def test_a_field_is_a_column_for_rules_balance_templates_and_the_report(captioned, tmp_path):
    clips = clipmill.open(captioned)
    assert len(clips.filter({"style": {"in": ["real footage"]}, "balance": {"by": "lighting"}})) == 2
    assert len(clips.filter({"category": {"not_in": ["people"]}})) == 0
    run("export", captioned, "--for", "diffusion-pipe", "-o", tmp_path, "--caption-template", "{shot_size}: {caption}")
    assert {each.read_text().strip() for each in tmp_path.rglob("*.txt")} == {"close-up: The caption_short of a dog."}
    assert "shot size" in (captioned / "report.html").read_text().lower()


def test_set_adds_to_the_default_fields_and_turns_one_off(captioned):
    changes = ["models.fields=default", "models.fields.weather=[sunny, rain]", "models.fields.style=off"]
    fields = resolve(str(captioned), changes).models.fields
    assert list(fields) == ["category", "shot_size", "lighting", "weather"]


def test_a_server_that_cannot_be_reached_is_named_and_costs_no_caption(videos, server, nobody, tmp_path, monkeypatch):
    monkeypatch.setattr("curation.scorers.captions.chat._trial", lambda *_: None)  # it dies after the job's start
    asked = models(server)
    asked["chat"]["base_url"] = [f"http://{nobody}/v1", server.url]
    (tmp_path / "job.yaml").write_text(yaml.safe_dump({"input": {"uris": [str(videos)]}, "models": asked, **SETTINGS}))
    said = " ".join(run("curate", tmp_path / "job.yaml", "-o", tmp_path / "out").split())
    assert said.count(f"the chat server http://{nobody}/v1 could not be reached") == 1
    assert column(tmp_path / "out", "caption_short") == ["The caption_short of a dog."] * 2


@pytest.mark.long
def test_only_a_new_or_changed_field_is_asked_for_and_other_columns_are_safe(captioned, server, tmp_path):
    out = shutil.copytree(captioned, tmp_path / "out")
    for values in (["sunny", "rain"], ["snow", "fog"]):
        server.asked.clear()
        run("score", out, "--set", f"models.fields.weather={values}")
        schemas = [body["response_format"]["json_schema"]["schema"] for body in server.asked[1:]]
        assert [schema["required"] for schema in schemas] == [["weather"]] * 2
        assert column(out, "weather") == [values[0]] * 2
    assert len(clipmill.open(out).filter({"weather": {"in": ["snow"]}})) == 2
    (tmp_path / "mine.csv").write_text(f"clip_id,mood\n{column(out, 'clip_id')[0]},calm\n")
    run("join", out, tmp_path / "mine.csv")
    assert "has another column of this name" in run("score", out, "--set", "models.fields.mood=[a, b]", exit_code=2)


@pytest.mark.long
def test_a_merge_keeps_the_fields(videos, server, tmp_path):
    for name in ("first", "second"):
        curate(job(videos / name, tmp_path / name, **SETTINGS, models=models(server, fields=["style"])))
    run("merge", tmp_path / "first", tmp_path / "second", "-o", tmp_path / "all")
    assert column(tmp_path / "all", "style") == ["real footage"] * 2


@pytest.mark.long
@pytest.mark.parametrize("route", [pytest.param("server", marks=pytest.mark.long), "in process"])
def test_a_dataset_keeps_its_way_of_reading_until_its_owner_asks(monkeypatch, route, videos, server, tmp_path):
    given, out = models(server), tmp_path / "out"
    if route == "in process":
        monkeypatch.setattr(local, "finished", lambda text, *_: Written(text, False, ""))  # its words are random
        captioner = {"model": str(tiny_vlm.qwen3_vl(tmp_path / "model")), "frames": 2, "size": 64, "tokens": 4}
        given = {"roles": {"caption_long": "transformers"}, "captioner": captioner}
    curate(job(videos / "first", out, **SETTINGS, models=given | {"read_once": False}))
    stored = yaml.safe_load((out / "job.yaml").read_text())
    del stored["models"]["read_once"], stored["models"]["fields"]  # as 0.6 wrote it
    (out / "job.yaml").write_text(yaml.safe_dump(stored))
    (before,) = column(out, "caption_long_model")

    assert "nothing to score" in run("score", out)
    curate(job(videos / "second", out, **SETTINGS, models=given), add=True)
    assert Dataset(out).clips()["caption_long_model"].to_pylist() == [before] * 2
    run("score", out, "--set", "models.read_once=true")
    assert before not in column(out, "caption_long_model")

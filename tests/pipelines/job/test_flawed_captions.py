"""What a job, its summary and its exports make of a captioner's bad answers."""

import json
import tarfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog.statistics import flawed_captions
from pipelines.commands.main import main
from pipelines.errors import JobFailed
from pipelines.job.execution.executor import Event
from pipelines.job.execution.outage import while_scores_succeed
from pipelines.job.status.summary import Failed, failed_everywhere
from pipelines.report import figures
from pipelines.spec.sections import Resources
from pipelines.trainers.kept import open_kept
from tests.chat_server import MODEL, ChatServer, in_schema, said, serving
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from workers.wire import server_note

REFUSAL = "Please share the images first."


@pytest.fixture
def server():
    with in_process(), serving(ChatServer(in_schema)) as started:
        yield started


@pytest.fixture
def spec(server, tmp_path):
    (tmp_path / "videos").mkdir()
    make_film(tmp_path / "videos/rabbit.mp4", [Shot("bunny", 60)], size=(256, 144))
    chat = {"base_url": server.url, "model": MODEL, "frames": 2, "size": 64}
    models = {"roles": {"caption_short": "chat", "caption_long": "chat"}, "chat": chat}
    return job(tmp_path / "videos", tmp_path / "out", scores={"motion": "off", "text": "off"}, models=models)


def run(*arguments, exit_code=0):
    result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return " ".join(result.output.split())


def delivered(out):
    newest = max((out / "shards/default").rglob("*.tar"), key=lambda path: path.stat().st_mtime)
    with tarfile.open(newest) as shard:
        (name,) = (name for name in shard.getnames() if name.endswith(".txt"))
        return shard.extractfile(name).read().decode()


@pytest.mark.long
def test_a_refusal_is_withheld_counted_and_asked_for_again(server, spec):
    both = json.dumps({"caption_short": REFUSAL, "caption_long": "The **rabbit** wakes up."})
    server.answer = lambda body: said(both if "response_format" in body else REFUSAL)
    out = curate(spec).storage.local()
    assert delivered(out) == "The rabbit wakes up."
    assert [clip["caption_long_original"] for clip in clipmill.open(out)] == ["The **rabbit** wakes up."]
    assert b"**rabbit**" not in b"".join(path.read_bytes() for path in out.glob("shards/**/*.tar"))
    (row,) = clipmill.open(out).to_arrow(["caption_short_error", "caption_flaw"]).to_pylist()
    assert (row["caption_short_error"], row["caption_flaw"]) == (f"flawed_caption: refusal: “{REFUSAL}”", "refusal")

    statistics = json.loads((out / "statistics/default.json").read_text())
    assert [len(clipmill.open(out).where(row["where"])) for row in statistics["caption_flaws"]] == [1, 1]
    page = figures.environment().get_template("report/sections.html.j2").module.captions(statistics, "/d/out")
    assert "/d/out/browse?where=caption_short_flaw%3Drefusal" in page

    summary = run("score", out, "--set", "resources.failures_in_a_row=1", exit_code=1)  # not stopped: it is no news
    assert "1 withheld refusal --where caption_short_flaw=refusal 1 repaired markup" in summary
    server.answer = in_schema
    assert " withheld " not in run("score", out)
    assert delivered(out) == "A dog runs on a beach."


@pytest.mark.long
def test_an_older_dataset_keeps_its_captions_until_the_command_in_the_warning_is_run(server, spec):
    out = curate(spec).storage.local()
    for path in (out / "clips").glob("*.parquet"):
        clips = pq.read_table(path)
        clips = clips.drop_columns([name for name in clips.column_names if name.endswith("_repair")])
        place = clips.column_names.index("caption_short")
        pq.write_table(clips.set_column(place, clips.field(place), pa.array([REFUSAL])), path)
    run("score", out)
    warning = run("export", out)
    assert delivered(out) == REFUSAL
    assert "1 clip has a flawed caption" in warning
    (for_trainers,) = open_kept(str(out), "default").warnings()
    run(*for_trainers.split("`")[1].split()[1:])
    assert "flawed caption" not in run("export", out)
    assert delivered(out) == "A dog runs on a beach."


def test_many_older_captions_are_counted_by_a_sample_and_edited_ones_not_at_all(monkeypatch):
    monkeypatch.setattr(flawed_captions, "_MOST_CHECKED", 10)
    columns = dict.fromkeys(flawed_captions.CHECKED_COLUMNS, pa.nulls(120, pa.string()))
    columns |= {"clip_id": list(map(str, range(120))), "caption_long": [REFUSAL] * 49 + ["The dog runs."] * 71}
    clips = pa.table(columns)
    assert flawed_captions.count_unrepaired(clips, edited=clips["clip_id"][:20]) == 30  # of 29


def test_a_job_whose_answers_are_mostly_bad_stops_and_one_refused_video_does_not():
    bad, good = {"caption_short_error": "flawed_caption: refusal: “No.”"}, {"caption_short_error": None}

    def passed(*segments):
        return list(while_scores_succeed([Event("receipt", "a", server_note(each)) for each in segments], Resources()))

    assert len(passed(*[[good] * 5] * 100, [bad] * 200)) == 101
    with pytest.raises(JobFailed, match=r"52 of the last 78 clips got no usable answer .*“No.”"):
        passed(*[[bad, bad, good]] * 100)


def test_a_job_fails_if_its_servers_refused_most_clips():
    failed = Failed(24)
    failed.reasons["server_refused: 404"] = 12
    assert failed_everywhere({"caption_short": failed}) is None
    failed.reasons["server_refused: 404"] = 23
    assert "23 of 24 clips" in failed_everywhere({"caption_short": failed})

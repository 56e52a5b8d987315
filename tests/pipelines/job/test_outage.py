"""A job stops when everything fails for one outside cause, and not for a list's ordinary dead links."""

import socket

import pyarrow as pa
import pytest

from curation.cluster.health import doubt_about
from curation.source import SourceSettings
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.errors import JobFailed
from pipelines.job.execution.executor import Event
from pipelines.job.execution.outage import Outage, while_scores_succeed
from pipelines.spec.sections import Resources
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job, rows, write_short_films
from tests.pipelines.job.web_server import web_server
from workers.source import SourceActor
from workers.wire import messages, server_note


def row(uri, reason=None, message=""):
    return {"source_uri": str(uri), "status": "failed" if reason else "ok", "reason": reason, "message": message}


def stops(rows, retried=0):
    outage = Outage(Resources(), retried)
    try:
        for each in rows:
            outage.note(each)
    except JobFailed:
        return True
    return False


def test_only_a_run_of_failures_with_an_outside_cause_stops_a_job(tmp_path):
    (good := tmp_path / "good.mp4").write_bytes(b"video")
    down = row("s3://bucket/a.mp4", "fetch_failed")
    assert stops([down] * 100)
    assert stops([row(tmp_path / "unreadable now.mp4"), *[down] * 50, row("b", "not_a_video"), *[down] * 50])
    assert not stops([row(good), *[down] * 300]), "one dead site, while the others answer"
    assert not stops([row("gone"), row("gone"), down] * 300)
    assert not stops([row("https://example.org/a.mp4", "missing")] * 300)
    assert not stops([down] * 300, retried=300)


@pytest.mark.parametrize(
    ("failed", "is_tried_elsewhere"),
    [
        (row("/videos/a.mp4", "missing"), True),
        (row("s3://bucket/a.mp4", "unreadable"), True),
        (row("/videos/a.mp4", "not_a_video"), False),
        (row("https://example.org/a.mp4", "missing"), False),
        (row("https://example.org/a.mp4", "fetch_failed", "No space left on device"), True),
    ],
)
def test_only_what_a_node_can_cause_is_tried_elsewhere(failed, is_tried_elsewhere):
    assert bool(doubt_about("report", {"row": failed})) == is_tried_elsewhere


@pytest.mark.parametrize("status", [400, 429, 500, None])
def test_what_a_server_has_answered_is_not_asked_again(status, tmp_path, nobody, monkeypatch):
    monkeypatch.setattr("curation.fetch.download.TRIES", 1)
    actor = SourceActor(SourceSettings(), 60.0)
    with web_server(tmp_path, lambda request: request.answer(status)) as server:
        host = server.url if status else f"http://{nobody}"
        (part,) = actor(pa.table({"uri": [f"{host}/a.mp4"]}))
    ((kind, _, note, _),) = messages(part)
    assert note["row"]["reason"] == "fetch_failed"
    assert bool(doubt_about(kind, note)) == (status is None)


@pytest.mark.long
def test_a_job_whose_inputs_vanish_stops_and_resumes_cleanly(tmp_path):
    videos = write_short_films(tmp_path / "videos", 6)
    spec = job(videos, tmp_path / "out", resources={"failures_in_a_row": 3})

    def unmount(progress):
        if progress.sources_done == 1 and videos.exists():
            videos.rename(tmp_path / "away")

    with in_process():
        with pytest.raises(JobFailed, match=r"3 videos in a row failed as missing .*then resume"):
            curate(spec, show=unmount)
        assert rows(Dataset(spec.output))["001.mp4"]["host"] == socket.gethostname()
        (tmp_path / "away").rename(videos)
        assert content(curate(spec)) == content(curate(job(videos, tmp_path / "undisturbed")))


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
def test_a_rerun_that_begins_with_deleted_files_is_no_outage(tmp_path):
    first, last = sorted(write_short_films(tmp_path / "videos", 2).iterdir())

    def run(*uris):
        (tmp_path / "list.txt").write_text("\n".join(map(str, uris)))
        with in_process():
            return curate(job(tmp_path / "list.txt", tmp_path / "out", resources={"failures_in_a_row": 3}))

    run(first)
    assert run(first, *(f"deleted/{k}.mp4" for k in range(7)), last).clips().num_rows == 2
    with pytest.raises(JobFailed, match="3 videos in a row"):
        run(first, *(f"memory://another-store/{k}.mp4" for k in range(7)))


def test_a_chat_server_that_is_down_stops_the_job_and_single_failures_do_not():
    down, scored, gated = {"caption_error": "server_unreachable: refused"}, {"caption_error": None}, {"gate": "motion"}

    def run(*segments):
        return list(while_scores_succeed([Event("receipt", "a", server_note(each)) for each in segments], Resources()))

    assert len(run(*[[down], [down, scored]] * 200)) == 400
    with pytest.raises(JobFailed, match=r"100 segments in a row got no scores .server_unreachable: refused"):
        run(*[[down, gated], [gated]] * 100)

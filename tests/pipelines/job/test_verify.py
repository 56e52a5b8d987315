"""A job never reports clips that it does not have, and `clipmill verify` names what is missing."""

import shutil

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.errors import JobFailed
from tests.pipelines.inputs.test_list_layouts import contradict_footer
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import content, job, write_short_films


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    folder = tmp_path_factory.mktemp("verify")
    with in_process():
        curate(job(write_short_films(folder / "videos", 3), folder / "out"))
    return folder


@pytest.fixture
def out(whole, tmp_path):
    return shutil.copytree(whole / "out", tmp_path / "out")


def run(*words):
    result = CliRunner().invoke(main, list(map(str, words)))
    return result.exit_code, result.output


def test_a_whole_dataset_and_its_exports_pass(out, tmp_path):
    assert run("verify", out) == (0, f"{out}: whole, 3 clips of 3 videos\n{out}/shards/default: whole, 3 clips\n")
    assert run("verify", out / "shards/default")[0] == 0
    assert run("verify", tmp_path)[0] == 2


def test_a_job_whose_segments_went_elsewhere_fails(whole, tmp_path, monkeypatch):
    monkeypatch.setattr("workers.writer.write_segment", lambda storage, segment: 0)
    with in_process(), pytest.raises(JobFailed, match=r"lacks the rows of 3 clips of .*000.mp4.*--repair"):
        curate(job(whole / "videos", tmp_path / "out"))
    assert not (tmp_path / "out/report.html").exists()


@pytest.mark.parametrize(
    ("pattern", "keep_bytes", "words"),
    [
        pytest.param("media/*.tar", None, "are missing or cut off", marks=pytest.mark.long),
        ("media/*.tar", 600, "are missing or cut off"),
        pytest.param("clips/*.parquet", None, "clips/ lacks the rows of 3 clips", marks=pytest.mark.long),
        ("sources/*.parquet", None, "sources/ lacks the rows of 3 of the videos"),
    ],
)
def test_what_is_missing_is_named_and_comes_back(whole, out, pattern, keep_bytes, words):
    path = min(out.glob(pattern))
    path.unlink() if keep_bytes is None else path.write_bytes(path.read_bytes()[:keep_bytes])
    code, said = run("verify", out)
    assert (code, words in said, "clipmill curate" in said) == (1, True, True), said
    run("verify", out, "--repair")
    with in_process():
        assert content(curate(job(whole / "videos", out))) == content(Dataset(whole / "out"))
    assert run("verify", out)[0] == 0


@pytest.mark.parametrize(
    ("rows", "last_id", "words"),
    [
        ([0, 1, 2, 2], None, ["duplicate rows for 1 clip"]),
        ([0, 2, 2], None, ["duplicate rows for 1 clip", "lacks the rows of 1 clip"]),
        ([0, 1, 2, 2], "f" * 32, ["surplus rows for 1 clip"]),
    ],
)
def test_too_many_rows_are_named_and_repaired(whole, out, rows, last_id, words):
    table = pq.read_table(out / "clips/part-00000.parquet")
    clips = table.take(rows).to_pylist()
    clips[-1]["clip_id"] = last_id or clips[-1]["clip_id"]
    pq.write_table(pa.Table.from_pylist(clips, table.schema), out / "clips/part-00000.parquet")
    code, said = run("verify", out)
    assert (code, [each for each in words if each in said]) == (1, words), said
    run("verify", out, "--repair")
    with in_process():
        assert curate(job(whole / "videos", out)).clips()["clip_id"] == table["clip_id"]


def test_the_rows_of_a_late_worker_are_repaired_without_its_video(out):
    late = pq.read_table(out / "clips/part-00000.parquet").slice(0, 1)
    pq.write_table(late, out / f"clips/part-{late['source_id'][0]}-0000.parquet")
    assert "duplicate rows for 1 clip" in run("verify", out)[1]
    assert run("verify", out, "--repair")[0] == 0
    assert len(Dataset(out).clips()) == 3


@pytest.mark.parametrize(("table", "column"), [("clips", "codec"), ("clips", "source_id"), ("sources", "status")])
def test_a_table_whose_footer_contradicts_itself_is_named(out, tmp_path, table, column):
    contradict_footer(out / table / "part-00000.parquet", column)
    for words in (["verify", out], ["merge", out, "-o", tmp_path / "merged"]):
        code, said = run(*words)
        assert (code != 0, f"{table}/part-00000.parquet" in said) == (True, True), said


def test_repair_changes_nothing_while_a_table_is_unreadable(out):
    (out / "clips/part-00000.parquet").write_bytes(b"PAR1 and no more")
    code, said = run("verify", out, "--repair")
    assert (code, "cannot be read: clips/part-00000.parquet" in said) == (1, True), said
    assert Dataset(out).sources()["status"].to_pylist() == ["ok"] * 3


def test_a_shard_that_is_cut_off_is_named(out):
    (out / "shards/default/000000.tar").write_bytes(b"x")
    code, said = run("verify", out)
    assert (code, "000000.tar has 1 byte instead of" in said, "--decision default" in said) == (1, True, True)
    assert run("export", out)[0] == run("verify", out)[0] == 0

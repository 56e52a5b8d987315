"""Every command names a damaged table file and the way out, and leaves the tables as they are."""

import shutil

import pytest
from click.testing import CliRunner

from pipelines.commands.main import main
from tests.pipelines.decisions import decide
from tests.pipelines.job.kill_points import files
from tests.pipelines.store.test_large_tables import add

COMMANDS = (
    "decide data --rules rules.yaml --name other",
    "report data",
    "browse data",
    "export data",
    "join data ratings.csv",
    "remove data 1.mp4 --yes",
    "prune data default --yes",
    "merge data -o merged",
    "marks data",
    "score data",
    "curate new.mp4 --add -o data",
)


def without_pages(data):
    footer = 8 + int.from_bytes(data[-8:-4], "little")
    return data[:4] + bytes(len(data) - 4 - footer) + data[-footer:]


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    folder = tmp_path_factory.mktemp("whole")
    decide(add(folder / "data", range(2)), {}, "default")
    (folder / "ratings.csv").write_text("clip_id,rating\n0-0,5\n")
    (folder / "rules.yaml").write_text("rules: {width: {min: 1}}")
    (folder / "new.mp4").touch()
    return folder


@pytest.mark.parametrize(
    ("table", "damage"),
    [
        pytest.param("clips", lambda data: b"", id="clips-empty"),
        pytest.param("clips", without_pages, id="clips-zeros", marks=pytest.mark.long),
        pytest.param("sources", lambda data: b"", id="sources-empty", marks=pytest.mark.long),
        pytest.param("sources", without_pages, id="sources-zeros"),
    ],
)
def test_a_damaged_file_is_named(whole, tmp_path, monkeypatch, table, damage):
    monkeypatch.chdir(shutil.copytree(whole, tmp_path, dirs_exist_ok=True))
    path = tmp_path / f"data/{table}/part-00000.parquet"
    path.write_bytes(damage(path.read_bytes()))
    before, unclear = [files(tmp_path / "data" / folder) for folder in ("clips", "media")], {}
    for command in COMMANDS:
        result = CliRunner().invoke(main, command.split())
        needs_no_sources = table == "sources" and result.exit_code == 0
        is_clear = f"{table}/part-00000.parquet" in result.output and "restore it from a backup" in result.output
        if not (needs_no_sources or (is_clear and result.exit_code)):
            unclear[command] = result.output[-300:], result.exception
    assert not unclear, "\n".join(map(str, unclear.items()))
    assert [files(tmp_path / "data" / folder) for folder in ("clips", "media")] == before

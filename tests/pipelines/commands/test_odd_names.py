"""A folder's name is a name, whatever a pattern, a query, a terminal or an address would make of it."""

import shutil

import pytest
from click.testing import CliRunner
from PIL import Image

import clipmill
from model.data.shards import find_shards
from pipelines.commands.main import main
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import write_short_films

NAME = "Show [b] [2020] #2? 5%20* it's {a,b} :smile: width=1"
MATCHED = "Show b 2 #2x 5%20y it's {a,b} :smile: width=1"


def run(*arguments):
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.long
@pytest.mark.usefixtures("without_reports")
def test_commands_take_nothing_from_a_neighbour_that_the_name_would_match(tmp_path):
    own, other = tmp_path / NAME, tmp_path / MATCHED
    cheap = ("--preset=none", "--set=scores.text=off", "--set=scores.motion=off", "--set=clips.min=1s")
    write_short_films(own / "videos", 2)
    write_short_films(other / "videos", 1)
    with in_process():
        run("curate", other / "videos", "-o", other / "out", *cheap)
        assert f"dataset  {own}/out" in run("curate", own / "videos/*.mp4", "-o", own / "out", *cheap)
        run("merge", own / "o*", "-o", own / "merged")
    for dataset in (own / "out", own / "merged"):
        assert [clip.width for clip in clipmill.open(dataset, "default").where("width>100")] == [128, 128]
        run("verify", dataset)
    assert "2 clips" in run("export", own / "merged")
    shards = own / "out/shards/default"
    for pattern in ("", "/*.tar", "/{000000..000000}.tar", "/000000.tar"):
        assert find_shards([f"{shards}{pattern}"]) == [f"{shards}/000000.tar"]
    for folder in (own, other):
        shutil.rmtree(folder / "videos")
        Image.new("RGB", (8, 8)).save(folder / "a.png")
    assert find_shards([str(own)]) == [f"{own}/"]


@pytest.mark.usefixtures("without_reports")
def test_a_warning_has_the_whole_name_of_a_file(tmp_path):
    write_short_films(tmp_path / "videos", 1)
    (tmp_path / f"videos/{NAME}.pdf").touch()
    with in_process():
        said = run("curate", tmp_path / "videos", "-o", tmp_path / "out", "--preset=none", "--set=scores.text=off")
    assert f"({NAME}.pdf)" in said

"""`clipmill export --for TRAINER` shows the buckets first, writes them, and says how the work goes on."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from pipelines.commands.main import main
from tests.pipelines.decisions import decide
from tests.synthetic import Row, make_dataset, mp4


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    def true(i: int, row: Row) -> None:
        row |= {"frames": 36, "rate_fps": 12.0, "duration_s": 3.0, "width": 96, "height": 64}

    films = [mp4((60, 120, 180), frames=36, size=(96, 64))]
    made = make_dataset(tmp_path_factory.mktemp("export for") / "data", clips=2, change=true, films=films)
    decide(str(made), {}, "default")
    return made


def run(*words: object) -> Result:
    return CliRunner().invoke(main, ["export", *map(str, words)])


def test_a_dry_run_shows_the_same_table_as_the_export_and_writes_nothing(root: Path, tmp_path: Path) -> None:
    asked = (root, "--for", "diffusion-pipe", "--caption", "none", "--trigger", "ohwx", "-o", tmp_path / "out")
    looked = run(*asked, "--dry-run")
    assert looked.exit_code == 0, looked.output
    assert not (tmp_path / "out").exists()
    wrote = run(*asked)
    assert wrote.exit_code == 0, wrote.output
    assert wrote.output.startswith(looked.output)
    assert "96x64x45 " in looked.output
    assert "--frames 45 " in looked.output
    assert f'next: set dataset = "{tmp_path}/out/dataset.toml"' in wrote.output
    assert "2 were there" in run(*asked).output


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--for", "ltx"), "-o FOLDER"),
        (("--for", "ltx", "--dry-run", "--verify"), "--verify: not together with --for"),
        (("--trigger", "ohwx"), "--trigger: not without --for"),
        (("--for", "ltx", "--dry-run", "--frames", "33;81"), "as in 33,81"),
        (("--for", "ltx", "--dry-run", "--size", "480p"), "as in 832x480"),
        (("--for", "ltx", "--dry-run"), "no clip that 'default' keeps has such a caption"),
    ],
)
def test_options_that_do_not_go_together_are_refused(root: Path, words: tuple[str, ...], said: str) -> None:
    result = run(root, *words)
    assert result.exit_code == 2
    assert said in " ".join(result.output.split())

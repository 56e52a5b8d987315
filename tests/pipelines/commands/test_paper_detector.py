"""The paper's cut cascade from the command line to the report."""

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from pipelines.catalog.dataset import Dataset
from pipelines.commands.curate import command
from pipelines.spec import SpecError, parse_spec
from tests.media import small_bikes


@pytest.mark.long
def test_the_report_counts_the_cuts_of_each_pass(tmp_path: Path) -> None:
    arguments = [str(small_bikes()), "-o", str(tmp_path), "--detector", "paper", "--set", "scores.text=off"]
    result = CliRunner().invoke(command, [*arguments, "--set", "cuts.thresholds=[255, 18, 16]"])
    assert result.exit_code == 0, result.output
    (source,) = Dataset(str(tmp_path)).sources().to_pylist()
    assert [source[f"cuts_{fps}fps"] for fps in (1, 2, 4)] == [0, 5, 0]
    assert "0 at 1 fps, 5 at 2 fps, 0 at 4 fps." in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    "cuts",
    [
        {"thresholds": [9, 9, 9]},
        {"detector": "paper", "thresholds": [9]},
        {"detector": "paper", "thresholds": [0, 9, 9]},
    ],
)
def test_thresholds_that_cannot_apply_are_refused(cuts: dict[str, Any]) -> None:
    with pytest.raises(SpecError, match="thresholds"):
        parse_spec({"input": {"uris": ["videos"]}, "cuts": cuts}, "job.yaml")

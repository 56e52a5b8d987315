"""`clipmill cuts`: a line or a table for each film, and an error for what is none."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from curation.cuts.cut import Cut
from curation.dataset.segment import Segment
from curation.source import SourceSettings, SourceStage
from curation.video.probe import probe
from pipelines.commands.cuts import cuts as cuts_command
from pipelines.commands.cuts_lines import _as_table
from tests.media import BIKES_CUTS, film, small_bikes


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_the_command_prints_json_per_file_and_fails_only_for_bad_files(tmp_path: Path, jobs: str) -> None:
    good, bad = str(small_bikes()), str(tmp_path / "none.mp4")
    run = CliRunner().invoke(cuts_command, ["--json", bad, good, str(film("carphone_pristine.mp4")), "--jobs", jobs])
    assert run.exit_code == 1
    assert "none.mp4: no such file" in run.stderr
    line, other = run.stdout.splitlines()
    assert json.loads(other)["cuts"] == []
    shown = json.loads(line)
    assert list(shown) == ["file", "fps", "frames", "duration_s", "cuts", "doubtful"]
    assert (shown["file"], shown["fps"], shown["frames"], shown["duration_s"]) == (good, 25.0, 250, 10.0)
    assert [cut["frame"] for cut in shown["cuts"]] == list(BIKES_CUTS)
    keys = ["frame", "time_s", "kind", "start_frame", "end_frame", "score", "pass_fps", "confidence"]
    keys += ["exact_start", "exact_end"]
    assert all(list(cut) == keys for cut in shown["cuts"])


def test_the_command_prints_a_table_and_refuses_wrong_use() -> None:
    run = CliRunner().invoke(cuts_command, [str(small_bikes())])
    assert run.exit_code == 0
    assert "250 frames, 25 fps, 10.00 s, 5 cuts" in run.stdout
    assert "0:05.480" in run.stdout
    assert CliRunner().invoke(cuts_command, []).exit_code == 2
    assert CliRunner().invoke(cuts_command, ["--detector", "magic", "x.mp4"]).exit_code == 2


def test_a_cut_just_before_a_full_minute_is_shown_at_it() -> None:
    info = probe(small_bikes())
    assert "  1:00.000  " in _as_table("x.mp4", info, [Cut(1500, 59.9996, "hard", 1500, 1500, 30.0, 1.0)], [])


def test_the_command_shows_where_a_job_splits_without_a_cut() -> None:
    """No cut is wholly certain, so that all of them are rejected candidates here."""
    arguments = [str(small_bikes()), "--min-confidence", "1"]
    shown = json.loads(CliRunner().invoke(cuts_command, [*arguments, "--json"]).stdout)
    parts = SourceStage(SourceSettings(min_confidence=1)).run(small_bikes())
    starts = {clip.row["start_frame"] for part in parts if isinstance(part, Segment) for clip in part.clips}
    assert shown["cuts"] == []
    assert 137 in starts <= {each["end_frame"] for each in shown["doubtful"]}
    assert "a job also splits before frame 137 (at 5.48 s" in CliRunner().invoke(cuts_command, arguments).stdout

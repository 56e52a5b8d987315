"""What a person reads: the line while a job runs, the tables at its end, and how to go on after an interruption."""

import io
import re
import time
from pathlib import Path

import pyarrow as pa
import pytest
from click.testing import CliRunner
from rich.console import Console

from curation.dataset.schema import SOURCES
from curation.source import failed_row
from pipelines.catalog.dataset import DatasetError
from pipelines.commands.curate import running
from pipelines.commands.main import main
from pipelines.errors import JobFailed
from pipelines.job.status.live import Progress
from pipelines.job.status.progress import Display, duration, line, summary, total_failure
from tests.media import film


def test_the_line_says_videos_clips_speed_errors_and_time_left(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [160.0]  # its workers took a minute to start
    monkeypatch.setattr("time.monotonic", lambda: clock[0])
    progress = Progress(sources=10, bytes=1000, clips=57, stage="curating", began=100.0)
    for video in range(4):
        assert ("left" in line(progress)) == (video > 1)
        clock[0] += 30
        progress.count_video(str(video), 100, 900.0, "ok" if video else "failed")
    assert line(progress) == (
        "curating, 4/10 videos, 57 clips, 20 video-hours per hour, 1 failed, 3:00 so far, about 3:00 left"
    )
    assert duration(3 * 3600 + 62) == "3:01:02"


@pytest.mark.parametrize("has_sizes", [True, False])
def test_the_time_left_holds_when_large_videos_go_first(monkeypatch: pytest.MonkeyPatch, has_sizes: bool) -> None:
    """As measured on real videos, the cost grows with the square root of the size."""
    clock, sizes = [0.0], [400] * 4 + [16] * 30
    monkeypatch.setattr("time.monotonic", lambda: clock[0])
    progress = Progress(sources=len(sizes) + 5, sources_done=5, earlier=5, bytes=sum(sizes) * has_sizes, began=0.0)
    for video, size in enumerate(sizes[:4]):
        clock[0] += size**0.5
        progress.count_video(str(video), size if has_sizes else None, 1.0, "ok")
    assert progress.left_s == (pytest.approx(30 * 16**0.5, rel=0.2) if has_sizes else pytest.approx(30 * 400**0.5))


def test_without_a_terminal_lines_are_few_and_whole() -> None:
    out = io.StringIO()
    with Display(Console(file=out, width=40)) as show:
        for clips in range(100):
            show(Progress(sources=3, clips=clips, stage="curating"))
        show(Progress(sources=3, clips=100, stage="compacting"))
        for done in range(100):
            show(Progress(sources=3, clips=100, stage=f"compacting ({done}/100)"))
    lines = out.getvalue().splitlines()
    assert [text.split(",")[0] for text in lines] == ["curating", "compacting"]
    assert "100 clips" in lines[1]


def test_a_log_shows_that_a_job_without_news_still_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pipelines.job.status.progress._LONGEST_SILENCE_S", 0.01)
    out, deadline = io.StringIO(), time.monotonic() + 60
    with Display(Console(file=out)) as show:
        show(Progress(sources=3, stage="starting"))
        while out.getvalue().count("\n") < 2 and time.monotonic() < deadline:
            time.sleep(0.01)
    assert out.getvalue().count("starting, 0/3 videos") >= 2


def test_a_terminal_keeps_its_cursor_also_when_the_process_is_killed() -> None:
    out = io.StringIO()
    with Display(Console(file=out, force_terminal=True)) as show:
        show(Progress(sources=1))
        while_running = out.getvalue()
    assert while_running.rfind("\x1b[?25h") > while_running.rfind("\x1b[?25l")


def test_the_tables_close() -> None:
    ok = {"source_uri": "a", "status": "ok", "duration_s": 60.0, "clips": 5, "kept_s": 40.0, "lost_short_s": 12.0}
    ok |= {"lost_transition_s": 8.0, "lost_keyframe_s": 0.0, "lost_error_s": 0.0, "cuts_s": 2.0, "text_s": 400.0}
    rows = [ok, failed_row("b", "corrupt", "noise", duration_s=40.0), failed_row("c", "missing", "gone")]
    out = io.StringIO()
    console = Console(file=out, width=100)
    for table in summary(pa.Table.from_pylist(rows, schema=SOURCES), ("default", 3, 25.0)):
        console.print(table)
    text = out.getvalue()
    shares = dict(re.findall(r"^ ?(in|in \d+ clips?|lost: [a-z ]+?)  +([\d.]+)", text, re.MULTILINE))
    assert shares["in"] == "100.0"
    assert sum(float(value) for name, value in shares.items() if name != "in") == pytest.approx(100.0)
    assert re.search(r"kept by the decision 'default': 3 clips +25.0 +25.0 %", text)
    assert re.search(r"failed +1 +corrupt", text)
    assert re.search(r"cuts +2.0 +50", text)
    assert re.search(r"text +400.0 +0.25", text), "slower than real time is not 0"
    assert "captions" not in text  # that stage was off


def test_a_job_in_which_nothing_worked_says_why() -> None:
    failed = [failed_row(name, reason, "") for name, reason in (("a", "missing"), ("b", "corrupt"), ("c", "missing"))]
    assert total_failure(pa.Table.from_pylist(failed, schema=SOURCES)) == "2 missing, 1 corrupt"
    worked = {"source_uri": "d", "status": "ok"}
    assert total_failure(pa.Table.from_pylist([*failed, worked], schema=SOURCES)) is None
    assert total_failure(SOURCES.empty_table()) is None


@pytest.mark.parametrize(("error", "code"), [(KeyboardInterrupt(), 130), (JobFailed("disk full"), 1)])
def test_an_interrupted_job_says_how_to_go_on(
    error: BaseException, code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: object) -> None:
        raise error

    monkeypatch.setattr("pipelines.api.whole_job.curate", interrupted)
    arguments = ["curate", str(film("bikes.mp4")), "-o", str(tmp_path / "my out")]
    monkeypatch.setattr("sys.argv", ["/somewhere/clipmill", *arguments])
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == code
    assert f"Continue with: clipmill curate {film('bikes.mp4')} -o '{tmp_path}/my out'" in result.output


def test_ctrl_c_while_a_command_loads_is_an_interruption_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(name: str) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("sys.argv", ["/somewhere/clipmill", "curate", "films"])
    monkeypatch.setattr("pipelines.commands.main.importlib.import_module", interrupted)
    result = CliRunner().invoke(main, ["curate", "films"])
    assert result.exit_code == 130
    assert "clipmill: interrupted; what is finished is kept. Continue with: clipmill curate films" in result.output


def test_the_time_left_of_scoring_leaves_out_loading_and_the_pass_before(monkeypatch: pytest.MonkeyPatch) -> None:
    """After an hour of curating, a model loads for five minutes. A batch of four segments then takes ten seconds."""
    clock = [3600.0]
    monkeypatch.setattr("time.monotonic", lambda: clock[0])
    progress = Progress(began=0.0)
    for _ in range(2):  # a later pass starts afresh
        progress.start_counting("clips", "scoring", 160)
        clock[0] += 300
        left = []
        for _ in range(10):
            clock[0] += 9.6
            for _ in range(4):
                clock[0] += 0.1
                progress.count_scored(4, 1000)
            left.append(progress.left_s)
        assert left[0] is None
        assert left[1:] == pytest.approx(range(80, -1, -10), rel=0.05)


def test_a_dataset_that_changes_under_a_job_is_named_without_a_traceback(capsys, monkeypatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    with pytest.raises(SystemExit, match="1"), running():
        raise DatasetError("D changed while its clips were being read")
    assert capsys.readouterr().err.startswith("clipmill: D changed")

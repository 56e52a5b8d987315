"""A few cells of the benchmark `cut_sweep`. Unlike its shots, these are among the training videos."""

import pytest

from tests.benchmarks.shot_detection.cut_peers import ours
from tests.benchmarks.shot_detection.cut_sweep import SMALL, Cell, build, ffmpeg, without_counterpart
from tests.media import film

CELLS = [
    Cell("fade", 1),
    Cell("fade", 2, "news"),
    Cell("fade", 30, "news"),
    Cell("fade", 12, "subtitles"),
    Cell("fade", 1, "news", rate_fps=12, repeats=2),
    Cell("wipeleft", 12, "news"),
    Cell("radial", 12, "news"),
    Cell("pixelize", 12),
    Cell("jump"),
]


@pytest.fixture(scope="module")
def shots(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shots")
    names = "carphone_pristine", "bigbuckbunny", "carphone_pristine"
    return [ffmpeg(folder / f"{name}.y4m", "-i", film(f"{name}.mp4"), "-vf", SMALL) for name in names]


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_every_transition_is_found_and_no_cut_is_false(cell, shots, tmp_path):
    path, truth, ignored = build(cell, shots, tmp_path)
    cuts = ours("cascade")(path)
    assert len(truth) == 2
    assert without_counterpart(truth, cuts) == []
    assert without_counterpart(cuts, truth + ignored) == []

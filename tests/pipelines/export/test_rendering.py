"""A clip that hangs, swells or crashes while it is rendered costs an export only that clip."""

import os
import signal
import threading

import pyarrow.parquet as pq
import pytest

from curation.watchdog import Limits
from pipelines.catalog.dataset import Dataset
from pipelines.export.limits import rendering_limits
from pipelines.export.shards.write import export
from pipelines.trainers.run import Order, export_for
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset, mp4
from workers import rendering

HANGS, SWELLS, CRASHES, GOOD = (36, 37, 38, 39)


class FragileRenderer(rendering._Renderer):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._render, self._render_pieces = self._render_pieces, self._fragile

    def _fragile(self, data, delivery):
        import ctypes

        frames = delivery.stored.frames
        if frames == CRASHES:
            os._exit(11)
        self._held = b"x" * (300_000_000 if frames == SWELLS else 0)
        while frames != GOOD:
            ctypes.PyDLL(None).sleep(3600)  # with the interpreter lock
        yield from self._render(data, delivery)


def dataset_of(folder, lengths, timeout):
    def true(i, row):
        row |= {"frames": lengths[i], "rate_fps": 12.0, "duration_s": lengths[i] / 12, "width": 96, "height": 64}
        row["caption_merged"] = "a clip"

    videos = [mp4((60, 120, 180), frames=frames, size=(96, 64)) for frames in lengths]
    root = make_dataset(folder, clips=len(lengths), change=true, films=videos)
    decide(str(root), {}, "all")
    (root / "job.yaml").write_text(f"resources: {{timeout: {timeout}, memory: 200 MB}}")
    return root


@pytest.fixture
def fragile(monkeypatch):
    monkeypatch.setattr(rendering, "_Renderer", FragileRenderer)
    yield
    rendering._end_all_idle()


@pytest.mark.long
def test_a_trainer_folder_names_the_clips_that_swell_or_crash(tmp_path, fragile):
    root = dataset_of(tmp_path / "data", (SWELLS, CRASHES, GOOD), "5 min")
    export_for(Dataset(root), Order("musubi-tuner", decision="all"), tmp_path / "out")
    assert len(list(tmp_path.glob("out/*/*.mp4"))) == 1
    left_out = (tmp_path / "out/left-out.csv").read_text()
    assert "took more than 200 MB (resources.memory" in left_out
    assert "died 2 times (exit code 11)" in left_out


def test_shards_name_the_clip_that_hangs(tmp_path, fragile):
    root = dataset_of(tmp_path, (HANGS,), "1 s")
    assert export(str(root), "all", fps=8)["errors"] == 1
    (error,) = pq.read_table(root / "shards/all/errors.parquet").to_pylist()
    assert error["reason"] == "timeout"
    assert "after 1 s (resources.timeout" in error["message"]


def test_ctrl_c_ends_a_hung_clip_before_its_timeout(tmp_path, fragile, monkeypatch):
    root = dataset_of(tmp_path / "data", (HANGS,), "20 s")
    render, why_ended, failures = rendering._Process.render, rendering._Process.why_ended, []

    def interrupted(process, *task):
        threading.Timer(0.2, signal.pthread_kill, [threading.main_thread().ident, signal.SIGINT]).start()
        return render(process, *task)

    monkeypatch.setattr("workers.tasks.cpu_count", lambda: 2)
    monkeypatch.setattr(rendering._Process, "render", interrupted)
    monkeypatch.setattr(rendering._Process, "why_ended", lambda each: failures.append(why_ended(each)) or failures[-1])
    with pytest.raises(KeyboardInterrupt):
        export_for(Dataset(root), Order("musubi-tuner", decision="all"), tmp_path / "out")
    assert not failures


@pytest.mark.parametrize("text", ["", "[", "resources: 3", "resources: {timeout: soon}", "resources: {memory: null}"])
def test_an_unreadable_job_gives_the_default_limits(tmp_path, text):
    (tmp_path / "job.yaml").write_text(text)
    assert rendering_limits(Dataset(tmp_path)) == Limits(3600.0, None)

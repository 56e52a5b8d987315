"""Composed camera moves are what their labels say, and training on them is one command."""

import hashlib
import json
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest

from curation.scorers.motion import _camera_label
from curation.scorers.motion.camera import LABELS
from curation.scorers.motion.coarse_flow import grey_frames
from tests.media import film, film_frames, small_bikes
from tests.networks.camera import train

pytestmark = pytest.mark.quick


def test_the_packaged_network_names_composed_moves() -> None:
    shots = [frame[None] for frame in grey_frames(film_frames("bikes.mp4", 5, step=50), 192)]
    rows, labels = train.table([train.composed(shots, np.random.default_rng((1, seed))) for seed in range(30)])
    found = _camera_label.logits(rows, _camera_label.load(train.WEIGHTS)).argmax(1)
    assert len(set(labels)) >= 4
    assert (found == labels).mean() >= 0.5  # many are hard: a subject may hide a blurred scene


def test_training_is_one_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(train, "_STEPS", 20)
    monkeypatch.setattr(sys, "argv", ["train", str(tmp_path), "-o", str(tmp_path / "camera.npz"), "--examples", "3"])
    (tmp_path / "notes.txt").write_text("no video")
    with pytest.raises(SystemExit, match="no usable video"):
        train.main()
    shutil.copy(film("carphone_pristine.mp4"), tmp_path)
    digest = hashlib.sha256(small_bikes().read_bytes()).hexdigest()
    shutil.copy(small_bikes(), tmp_path)
    (tmp_path / "labels.json").write_text(
        json.dumps([{"sha256": digest, "clips": [[0, 30, ["complex"]], [30, 70, []]]}])
    )
    monkeypatch.setattr(sys, "argv", [*sys.argv, "--labels", str(tmp_path / "labels.json")])
    train.main()
    assert "read 1 shots and 1 labelled clips\ncomposed 3 of 3 clips" in capsys.readouterr().out
    weights = _camera_label.load(tmp_path / "camera.npz")
    assert _camera_label.logits(weights["mean"], weights).shape == (len(LABELS),)

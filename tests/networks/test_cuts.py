"""The networks that find cuts can be taught again, and run in numpy as they were trained."""

import hashlib
import json
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from curation.cuts.cascade import judge, verify
from curation.cuts.cascade.evidence import COUNT, evidence
from curation.cuts.cut import Kind
from curation.cuts.pairs import THUMB_BYTES
from tests.media import Join, Shot, make_film
from tests.networks.cuts import films, train
from tests.networks.cuts.compose import compose
from tests.networks.cuts.footage import Footage
from tests.networks.cuts.networks import First, Second


def test_numpy_agrees_with_the_trained_networks() -> None:
    torch.manual_seed(0)
    rows = torch.randn(1, 90, COUNT)
    first = First(torch.zeros(COUNT), torch.ones(COUNT)).eval()
    with torch.inference_mode():
        expected = first(rows)[0].softmax(0).T.numpy()
    assert judge.Judge(first.weights()).of(rows[0].numpy()) == pytest.approx(expected, abs=2e-3)
    seen = np.random.default_rng(0).integers(0, 256, (3, verify.PICTURES, THUMB_BYTES)).astype(np.uint8)
    second = Second()
    second(*_planes(seen))  # so that the norms are not those of a new network
    with torch.inference_mode():
        expected = second.eval()(*_planes(seen)).numpy()
    assert verify.Verifier(second.weights()).odds(seen) == pytest.approx(expected, abs=2e-2)


def _planes(seen: np.ndarray) -> list[torch.Tensor]:
    return [torch.from_numpy(np.ascontiguousarray(each.transpose(0, 3, 1, 2))) for each in verify.planes(seen)]


def test_a_composed_film_changes_where_it_says(tmp_path: Path) -> None:
    pictures = np.random.default_rng(1).integers(0, 256, (40, 4 * THUMB_BYTES)).astype(np.uint8)
    sources = [films.Source(str(k), pictures[:30] // (k + 1), 25.0) for k in range(3)]
    hard = 0
    for seed in range(12):
        film = compose(Footage(sources, np.random.default_rng(seed)), 200)
        assert film.thumbs.shape == (200, THUMB_BYTES)
        assert all(0 <= start <= end <= 200 for _, start, end in film.transitions)
        hard += sum(kind == "hard" for kind, _, _ in film.transitions)
    assert hard > 5


def test_of_a_sampled_film_the_transitions_lie_where_its_frames_show_them() -> None:
    frames = np.repeat(np.arange(100, dtype=np.uint8)[:, None], THUMB_BYTES, 1)
    transitions: list[tuple[Kind, int, int]] = [("hard", 41, 41), ("gradual", 62, 64), ("gradual", 75, 91)]
    film = films.Film("a", 24.0, frames, frames, transitions, [(10, 12)])
    sampled = film.sampled(8)
    assert (sampled.rate_fps, sampled.thumbs[:, 0].tolist()) == (3.0, list(range(0, 100, 8)))
    assert sampled.transitions == [("hard", 6, 6), ("hard", 8, 8), ("gradual", 10, 12)]
    assert sampled.doubtful == [(1, 2)]


@pytest.mark.long
def test_teaching_is_one_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    made = make_film(
        tmp_path / "film.mp4", (Shot("bikes.3", 60), Shot("bunny", 70), Shot("carphone", 60)), [Join(), Join()]
    )
    listed = {"sha256": hashlib.sha256(made.path.read_bytes()).hexdigest(), "doubtful": []}
    listed["transitions"] = [["hard", 60, 60], ["hard", 130, 130]]
    monkeypatch.setattr(train, "_TESTED", 4)
    monkeypatch.setattr(films, "FILMS", tmp_path / "list.json")
    (tmp_path / "list.json").write_text(json.dumps([listed]))
    (tmp_path / "weights").mkdir()
    command = ["train", str(tmp_path), "-o", str(tmp_path / "weights"), "--examples", "3", "--epochs", "1"]
    monkeypatch.setattr(sys, "argv", command)
    train.main()
    assert "composing videos: 3 of 3" in capsys.readouterr().out
    with np.load(tmp_path / "weights" / "judge.npz") as weights:
        shares = judge.Judge(dict(weights)).of(evidence(np.zeros((9, THUMB_BYTES), np.uint8)))
    assert shares.sum(1) == pytest.approx(np.ones(9))
    monkeypatch.setattr(sys, "argv", [*command, "--start", str(judge.WEIGHTS.parent)])
    train.main()
    for packaged, layer in ((judge.WEIGHTS, "block0"), (verify.WEIGHTS, "conv0")):
        with np.load(packaged) as before, np.load(tmp_path / "weights" / packaged.name) as after:
            assert np.corrcoef(before[layer].ravel(), after[layer].ravel())[0, 1] > 0.99
    (tmp_path / "calibrated").mkdir()
    monkeypatch.setattr(sys, "argv", ["train", str(tmp_path), "-o", str(tmp_path / "calibrated"), "--calibrate"])
    train.main()
    with np.load(verify.WEIGHTS) as before, np.load(tmp_path / "calibrated" / "verify.npz") as after:
        assert [name for name in before if not np.array_equal(before[name], after[name])] == ["calibration"]
    monkeypatch.setattr(sys, "argv", ["train", str(tmp_path / "weights")])
    with pytest.raises(SystemExit, match="none of the videos"):
        train.main()

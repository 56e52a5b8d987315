"""The overlay network's examples are labelled where they were drawn, and its training is one command."""

import argparse
import hashlib
import json
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import ImageFont

from curation.scorers.overlays import _face_network, _network
from tests.curation.scorers.test_faces import with_two_faces
from tests.media.packaged import film
from tests.networks.overlays import faces, footage, sprites, train
from tests.networks.overlays.compose import Composer
from tests.networks.overlays.footage import FrameLabels, Shot
from tests.networks.overlays.scenes import Scenes
from tests.networks.overlays.torch_network import Convolution, TorchNetwork, centred


@pytest.fixture(scope="module")
def fonts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Pillow's own font under every name."""
    folder = tmp_path_factory.mktemp("fonts")
    for pattern in sprites.FONTS:
        (folder / f"{pattern.replace('*', '')}.ttf").write_bytes(ImageFont.load_default(10).font_bytes)
    return folder


def test_whatever_is_composed_over_a_scene_is_labelled(fonts: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for scenery in ("_add_signs", "_add_panel", "_isolate", "add_bars"):
        monkeypatch.setattr(Scenes, scenery, lambda *_: None)
    grey = np.full((4, 288, 512), 90, np.uint8)
    composer, labelled = Composer([Shot(grey, grey, {1: FrameLabels([], [])}, None, True)], fonts, 0), 0
    for _ in range(60):
        scene = composer.scene()
        for number, labels in scene.labels.items():
            rest = np.ones(scene.frames.shape[1:], bool)
            for box in labels.overlays + labels.unknown:
                box.of(rest)[:] = False
            assert len(np.unique(scene.frames[number][rest])) <= 1
            labelled += bool(labels.overlays)
    assert 20 < labelled < 55


def test_missing_fonts_are_named(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="NotoColorEmoji"):
        Composer([], tmp_path, 0)


def test_a_tile_is_labelled_where_its_face_is() -> None:
    frame = np.zeros((288, 512), np.uint8)
    frame[100:180, 200:260] = 255
    mosaics = faces.Mosaics([faces.Labelled(frame, np.array([[200.0, 100, 260, 180]]), np.array([True]))], 0)
    image, targets = mosaics.example()
    cells = np.argwhere(targets[0] == 1)
    assert len(cells) > 4
    for row, column in cells:
        x, y = (_network.CELL_PX * (targets[1:3, row, column] + (column, row))).round().astype(int)
        tile = image[y // 64 * 64 :, x // 64 * 64 :][:64, :64]
        assert image[y, x] > tile.mean()
        assert 21 <= _face_network.USUAL_PX * np.exp(targets[4, row, column]) <= 53


def test_a_checkpoint_with_a_normalized_first_layer_gives_the_same_weights(tmp_path, fonts, monkeypatch):
    earlier = TorchNetwork(_network.LAYERS, head="masks")
    earlier.layers["patches"] = Convolution(_network.LAYERS["patches"], normalized=True)
    earlier.layer("patches", centred(torch.randint(256, (2, 32, 32, 8), dtype=torch.uint8)))  # moves the statistics
    earlier.save_weights(tmp_path / "earlier.npz")
    torch.save([1, *(part.state_dict() for part in (earlier, *earlier.optimizers()))], tmp_path / "overlays.pt")
    monkeypatch.setattr(train, "_read_videos", lambda *_: [])
    paths = {"videos": tmp_path, "work": tmp_path, "fonts": fonts, "output": tmp_path / "now.npz"}
    train.train(argparse.Namespace(network="overlays", steps=1, minutes=1, **paths))
    np.testing.assert_equal(dict(np.load(tmp_path / "now.npz")), dict(np.load(tmp_path / "earlier.npz")))


def test_fine_tuning_starts_from_exactly_the_given_weights(tmp_path):
    TorchNetwork(_network.LAYERS, head="masks", start=_network.WEIGHTS).save_weights(tmp_path / "same.npz")
    np.testing.assert_equal(dict(np.load(tmp_path / "same.npz")), dict(np.load(_network.WEIGHTS)))


def test_boxed_faces_are_in_pixels_of_the_frame_at_their_time() -> None:
    entries = [{"time_s": 0.5, "sure": []}, {"time_s": 2, "sure": [[25, 0, 50, 100]], "unsure": [[0, 0, 10, 10]]}]
    empty, boxed = faces.boxed_frames(film("carphone_pristine.mp4"), {"faces": entries})
    height, width = boxed.frame.shape
    assert np.array_equal(boxed.frame, footage.decoded(film("carphone_pristine.mp4"), 2)[4])
    assert (len(empty.boxes), boxed.sure.tolist()) == (0, [True, False])
    assert boxed.boxes[0].tolist() == [width / 4, 0, width / 2, height]


def test_training_resumes_and_scoring_computes_what_was_trained(
    tmp_path: Path, fonts: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (videos := tmp_path / "videos").mkdir()
    video = Path(shutil.copy(film("carphone_pristine.mp4"), videos))
    shots = [{"span_s": [0, 2]}, {"span_s": [2, 4], "marks": [[0, 0, 20, 10]]}]
    listed = tmp_path / "videos.json"
    listed.write_text(json.dumps([{"sha256": hashlib.sha256(video.read_bytes()).hexdigest(), "shots": shots}]))
    monkeypatch.setattr(footage, "VIDEOS", listed)
    monkeypatch.setattr(faces, "YuNet", lambda **_: with_two_faces())
    monkeypatch.setattr(train, "_WAITING", 2)
    monkeypatch.setattr(train, "_BATCH", 2)
    monkeypatch.setattr(train, "_CHECKPOINT_STEPS", 1)
    weights, face_weights, work = tmp_path / "weights.npz", tmp_path / "faces.npz", tmp_path / "work"
    for name, steps, made in (("faces", 1, face_weights), ("overlays", 1, weights), ("overlays", 2, weights)):
        options = [name, videos, work, "--yunet", "unused", "--fonts", fonts, "-o", made, "--steps", steps]
        monkeypatch.setattr(sys, "argv", ["train", *map(str, options)])
        train.main()
        assert capsys.readouterr().out.startswith(f"step {steps} of {steps}")
    resumed = weights.read_bytes()
    (work / "overlays.pt").unlink()
    train.main()
    assert weights.read_bytes() == resumed
    trained = TorchNetwork(_network.LAYERS, head="masks").eval()
    trained.load_state_dict(torch.load(work / "overlays.pt")[1])
    planes = np.random.default_rng(0).integers(0, 256, (288, 512, 8), np.uint8)
    place = torch.from_numpy(_network.places(288, 512))
    mask, kinds = _network.forward(trained, centred(torch.from_numpy(planes[None])), place)
    found = _network.Network(weights).predict([planes])
    assert found.overlay.std() > 0.005
    assert found.overlay == pytest.approx(mask[:, 0].sigmoid().detach().numpy(), abs=0.01)
    assert found.kinds == pytest.approx(kinds.flatten(1).sigmoid().detach().numpy(), abs=0.01)
    trained = TorchNetwork(_face_network.LAYERS, head="faces").eval()
    trained.load_state_dict(torch.load(work / "faces.pt")[1])
    image = planes[None, :37, :65, :1].copy()  # odd sides, as in its pyramid
    cells = _face_network.forward(trained, centred(torch.from_numpy(image))).detach().numpy()
    found_cells = _face_network.FaceNetwork(face_weights)._compiled([image.transpose(0, 3, 1, 2)])[0]
    assert found_cells == pytest.approx(cells, abs=0.02)

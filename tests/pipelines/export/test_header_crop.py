"""Crops are re-encoded unless header crops are asked for, and shards that hold header crops stay valid."""

import io
import tarfile
from pathlib import Path
from typing import Any

import av
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.curation.clips.deliveries import cropped
from tests.pipelines.export.cropping import footage
from tests.synthetic import make_dataset


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Four clips of two videos, with a logo at the right edge."""
    about: dict[str, Any] = {"width": 256, "height": 108, "frames": 50, "rate_fps": 25.0, "duration_s": 2.0}
    about |= {"picture_area": 1, "crop_left": 0, "crop_top": 0, "crop_right": 1, "crop_bottom": 1}
    about |= {"crop_area": 0.875, "clean_left": 0, "clean_top": 0, "clean_right": 0.875, "clean_bottom": 1}
    video = footage("drawbox=228:4:20:20:magenta:fill")
    made = make_dataset(tmp_path / "set", clips=4, sources=2, films=[video], change=lambda _, row: row.update(about))
    clipmill.open(made).filter({"crop": "auto"}).save("default")
    return made


def widths(root: Path) -> list[tuple[int, int]]:
    """Of each clip in the shards: as it is shown, and as it is coded."""
    found = []
    with tarfile.open(root / "shards/default/000000.tar") as tar:
        for data in (tar.extractfile(each).read() for each in tar if each.name.endswith(".mp4")):
            with av.open(io.BytesIO(data)) as video:
                shown = next(video.decode(video=0)).width
                found.append((shown, video.streams.video[0].codec_context.coded_width))
    return found


def exported(root: Path, *options: str) -> list[tuple[int, int]]:
    result = CliRunner().invoke(main, ["export", str(root), *options])
    assert result.exit_code == 0, result.output
    return widths(root)


@pytest.mark.long
def test_the_logo_is_not_in_the_file_unless_header_crops_are_asked_for(root: Path) -> None:
    assert exported(root) == [(224, 224)] * 4
    assert exported(root, "--header-crop") == exported(root) == [(224, 256)] * 4
    assert exported(root, "--no-header-crop") == [(224, 224)] * 4
    clipmill.open(root, "default").write_shards(header_crop=True)
    assert widths(root) == [(224, 256)] * 4


@pytest.mark.long
def test_shards_that_a_release_cropped_in_the_header_are_resumed_verified_and_removed_from(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as released:
        released.setattr(
            "pipelines.export.shards._media.rendered",
            lambda stored, plan, limits: [cropped(stored[0], plan.box, header_crop=True)],
        )
        exported(root)
    (root / "shards/default/index.json").unlink()
    assert exported(root) == exported(root, "--verify") == [(224, 256)] * 4
    clipmill.remove(root, clipmill.open(root)[0].clip_id)
    assert widths(root) == [(224, 256)] * 2

"""Crops are re-encoded unless header crops are asked for, and shards that hold header crops stay valid."""

import io
import json
import tarfile
from pathlib import Path
from typing import Any

import av
import pytest
from click.testing import CliRunner

import clipmill
from curation.clips.render import stream_of
from pipelines.catalog.dataset import Dataset
from pipelines.commands._header_crop_advice import header_crop_lines
from pipelines.commands.main import main
from pipelines.job.status.progress import source_totals
from pipelines.report.costs import CpuTime, add_cpu_time
from pipelines.spec import parse_spec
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
            "pipelines.export.shards._shard.rendered",
            lambda stored, plan, limits: [cropped(stored[0], plan.box, header_crop=True)],
        )
        exported(root)
    (root / "shards/default/index.json").unlink()
    assert exported(root) == exported(root, "--verify") == [(224, 256)] * 4
    clipmill.remove(root, clipmill.open(root)[0].clip_id)
    assert widths(root) == [(224, 256)] * 2


def samples(root: Path) -> list[dict[str, Any]]:
    with tarfile.open(root / "shards/default/000000.tar") as tar:
        return [json.load(tar.extractfile(each)) for each in tar if each.name.endswith(".json")]


@pytest.fixture
def with_logo_at_the_top(tmp_path: Path) -> Path:
    about: dict[str, Any] = {"width": 256, "height": 108, "frames": 50, "rate_fps": 25.0, "duration_s": 2.0}
    about |= {"picture_area": 1, "crop_left": 0, "crop_top": 0, "crop_right": 1, "crop_bottom": 1, "overlay_boxes": []}
    about |= {"crop_area": 0.75, "clean_left": 0, "clean_top": 0.25, "clean_right": 1, "clean_bottom": 1}
    made = make_dataset(
        tmp_path / "set", clips=3, sources=3, films=[footage("null")], change=lambda _, row: row.update(about)
    )
    clipmill.open(made).filter({"crop": "auto"}).save("default")
    return made


@pytest.mark.long
def test_the_json_and_the_card_say_what_is_hidden_and_what_a_person_drew_is_encoded(with_logo_at_the_top: Path) -> None:
    root = with_logo_at_the_top
    found, drawn, marked = (clip.clip_id for clip in clipmill.open(root))
    for command in (["crop", root, drawn, "0,0,0.5,1"], ["overlay", root, "0.9,0.5,1,0.7", marked]):
        assert not CliRunner().invoke(main, ["edit", *map(str, command)]).exit_code
    exported(root, "--header-crop")
    by_id = {sample["clip_id"]: sample for sample in samples(root)}
    assert [by_id[each]["header_crop"] for each in (found, drawn, marked)] == [True, False, False]
    assert (by_id[found]["crop_box"], by_id[found]["height"]) == ([0, 28, 256, 80], 80)
    assert (128, 128) in widths(root)
    assert "are still in these files" in (root / "shards/default/README.md").read_text()
    exported(root, "--no-header-crop")
    assert "header_crop" not in samples(root)[0]
    assert "are still in these files" not in (root / "shards/default/README.md").read_text()


def test_an_export_that_was_cropped_on_two_sides_stays_so(with_logo_at_the_top: Path) -> None:
    folder = with_logo_at_the_top / "shards/default"
    folder.mkdir(parents=True, exist_ok=True)
    released = '{"codec": "stored", "size": null, "fps": null, "even_motion": false, "header_crop": true}'
    (folder / "format.json").write_text(released)
    exported(with_logo_at_the_top, "--header-crop")
    assert {sample["shard_format"] for sample in samples(with_logo_at_the_top)} == {released}
    with tarfile.open(folder / "000000.tar") as tar:
        assert stream_of(tar.extractfile(tar.next()).read()) == ("h264", (256, 80))


def test_the_summary_says_how_much_header_crops_would_save(with_logo_at_the_top: Path) -> None:
    dataset, spec = Dataset(with_logo_at_the_top), parse_spec({"input": {"uris": ["x"]}}, "test")
    add_cpu_time(dataset.storage, CpuTime(shards_s=5))
    assert not header_crop_lines(dataset, spec, source_totals(dataset))
    add_cpu_time(dataset.storage, CpuTime(shards_s=4995))
    assert "about 5,000 s of CPU time" in header_crop_lines(dataset, spec, source_totals(dataset))[0]

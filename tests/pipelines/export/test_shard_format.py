"""Shards hold SDR clips, and on request one codec, size and frame rate."""

import io
import json
import shutil
import tarfile
from pathlib import Path
from typing import Any

import av
import cv2
import pytest
from click.testing import CliRunner, Result

import clipmill
from curation.storage.storage import Storage
from curation.video.color import Color
from pipelines.commands.main import main
from pipelines.export.shards.keys import Keys, record_keys
from pipelines.export.shards.video_format import chosen_format
from tests.curation.footage.footage_videos import X264, decoded, ffmpeg


def run(*words: Any) -> Result:
    return CliRunner().invoke(main, list(map(str, words)))


@pytest.fixture(scope="module")
def job(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Result]:
    videos, root = tmp_path_factory.mktemp("videos"), tmp_path_factory.mktemp("job") / "dataset"
    hlg = "-pix_fmt yuv420p10le -colorspace bt2020nc -color_primaries bt2020 -color_trc arib-std-b67"
    for name, source, options in (
        ("av1.mkv", "s=160x90:r=24", "-c:v libaom-av1 -usage realtime -cpu-used 8"),
        ("plain.mp4", "s=128x96:r=30", f"-f lavfi -i sine=d=2.5 {X264}"),
        ("hlg.mov", "s=96x160:r=25", f"{hlg} {X264}"),
    ):
        ffmpeg(f"-f lavfi -i testsrc2={source}:d=2.5 {options}", videos / name)
    result = run("curate", videos, "-o", root, "--preset=none", "--set", "scores.motion=off")
    assert result.exit_code == 0, result.output
    return root, result


def exported(root: Path, *options: str) -> dict[str, tuple[str, int, int, int]]:
    """Codec, width, height and frames by source, after checking that each `.json` says the same."""
    result = run("export", root, *options)
    assert result.exit_code == 0, result.output
    with tarfile.open(root / "shards/default/000000.tar") as tar:
        members = [tar.extractfile(each).read() for each in tar]
    found = {}
    for data, text in zip(members[::3], members[1::3], strict=True):
        row = json.loads(text)
        with av.open(io.BytesIO(data)) as container:
            stream = container.streams.video[0]
            frames = list(container.decode(stream))
            seen = stream.codec_context.codec.canonical_name, frames[0].width, frames[0].height, len(frames)
            assert float(stream.average_rate) == pytest.approx(row["rate_fps"], rel=0.01)
            assert bool(container.streams.audio) == row["has_audio"]
        assert seen == (row["codec"], row["width"], row["height"], row["frames"])
        assert (Color.of(frames[0]).tone_mapping, frames[0].format.name) == ("none", "yuv420p")
        assert (row["tone_mapping"] == "hlg") == row["source_uri"].endswith("hlg.mov")
        found[Path(row["source_uri"]).stem] = seen
    assert ("--codec h264" in result.stderr) == (found["av1"][0] == "av1")
    return found


def test_a_job_delivers_av1_as_h264_which_opencv_reads(job: tuple[Path, Result], tmp_path: Path) -> None:
    assert "AV1" not in job[1].output
    assert exported(job[0])["av1"] == ("h264", 160, 90, 60)
    clips = clipmill.open(job[0])
    assert set(clips.to_arrow(["codec"])["codec"].to_pylist()) == {"h264"}
    for clip in clips:
        (tmp_path / "clip.mp4").write_bytes(clip.read_bytes())
        assert cv2.VideoCapture(str(tmp_path / "clip.mp4")).read()[0]


def test_shards_that_have_their_earlier_form_keep_av1_until_they_are_renewed(
    job: tuple[Path, Result], tmp_path: Path
) -> None:
    root = shutil.copytree(job[0], tmp_path / "dataset")
    exported(root, "--codec", "stored")
    (root / "shards/default/format.json").unlink()
    record_keys(Storage(root), "default", Keys(has_whole_paths=True))
    assert exported(root)["av1"][0] == "av1"
    assert exported(root, "--renew")["av1"][0] == "h264"


@pytest.mark.long
def test_a_folder_of_copied_clips_holds_no_hdr(job: tuple[Path, Result], tmp_path: Path) -> None:
    result = run("export", job[0], "--for", "folder", "--caption", "none", "--trigger", "x", "-o", tmp_path / "out")
    assert result.exit_code == 0, result.output
    found = [Color.of(decoded(path.read_bytes())[0]).tone_mapping for path in tmp_path.rglob("*.mp4")]
    assert found == ["none"] * 3


def test_a_clip_reads_as_its_shard_holds_it(job: tuple[Path, Result]) -> None:
    assert run("export", job[0], "--codec", "auto").exit_code == 0
    with tarfile.open(job[0] / "shards/default/000000.tar") as tar:
        for clip in clipmill.open(job[0]):
            assert clip.read_bytes() == tar.extractfile(f"{clip.clip_id}.mp4").read()
            assert Color.of(decoded(clip.read_bytes(stored=True))[0]).tone_mapping == clip.tone_mapping


@pytest.mark.parametrize(
    ("options", "codec", "size", "frames"),
    [
        ("--codec h264", "h264", None, None),
        pytest.param("--size 64x48", "h264", (64, 48), None, marks=pytest.mark.long),
        ("--fps 16", "h264", None, 40),
        pytest.param("--size 64x48 --fps 16 --even-motion", "h264", (64, 48), 40, marks=pytest.mark.long),
        ("--fps 16 --quality compact", "h264", None, 40),
        ("--codec stored --quality high", "av1", None, None),
    ],
)
def test_a_format_holds_for_all_clips_and_stays(
    job: tuple[Path, Result], options: str, codec: str, size: tuple[int, int] | None, frames: int | None
) -> None:
    expected = {
        "av1": (codec, *(size or (160, 90)), frames or 60),
        "plain": ("h264", *(size or (128, 96)), frames or 75),
        "hlg": ("h264", *(size or (96, 160)), frames or 63),
    }
    assert exported(job[0], "--codec", "auto", *options.split()) == expected
    assert exported(job[0]) == expected


@pytest.mark.quick
def test_an_option_changes_only_its_own_part_of_the_format(tmp_path: Path) -> None:
    def chosen(**options: Any) -> tuple[Any, ...]:
        unset = dict.fromkeys(("codec", "size", "fps", "header_crop")) | {"even_motion": False}
        video = chosen_format(Storage(tmp_path), "shards", **unset | options)
        return video.codec, video.size, video.fps, video.even_motion, video.header_crop

    chosen(header_crop=True)
    assert chosen(codec="h264") == ("h264", None, None, False, True)
    chosen(size=(64, 48), fps=16)
    assert chosen(even_motion=True) == ("h264", (64, 48), 16, True, False)
    assert chosen(fps=24) == chosen(codec="h264") == ("h264", (64, 48), 24, True, False)
    assert chosen(codec="auto", fps=8) == ("h264", None, 8, False, False)
    assert chosen(codec="stored") == ("stored", None, None, False, False)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--size 65x48", "must be even"),
        ("--fps 0", "from 1 to 240"),
        ("--codec auto --even-motion", "add --fps"),
        ("--codec stored --fps 8", "leave out --codec stored"),
        ("--header-crop --fps 8", "leave out --header-crop"),
        ("--for ltx --dry-run --header-crop", "not together with --for"),
        ("--for ltx --dry-run --fps 8", "not together with --for"),
    ],
)
def test_an_impossible_format_is_refused_and_the_shards_stay(job: tuple[Path, Result], options: str, said: str) -> None:
    result = run("export", job[0], *options.split())
    assert result.exit_code != 0
    assert said in result.output
    assert (job[0] / "shards/default/index.json").exists()

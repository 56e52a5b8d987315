"""Any loader reads an export's clips as their JSON describes them, and no file tells of the machine or the camera."""

import csv
import io
import json
import shutil
import subprocess
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest

import clipmill
from curation.clips import assemble
from curation.dataset.job_inputs import JobInputs, input_folders
from curation.source import _rows
from curation.video.bitstream import nal_units
from tests.media.packaged import small_bikes
from tests.outside_trainers.environments import PROGRAMS
from tests.outside_trainers.environments import run as run_in
from tests.pipelines.export.cropping import flawed_dataset
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import run

SECRET = "Ann's secret client"
POSITION = b"N48.8584 E2.2945"
AVCHD = bytes.fromhex("17ee8c60f84d11d98cd60800200c9a66")
HEVC = "-c:v libx265 -x265-params log-level=none:pools=none"
SIZE = (128, 72)
VIDEOS = {
    # FFmpeg's filter that undoes what a player does, the encoder's options, and the matrix: degrees and a flip.
    "plain": ("null", "", None),
    "left": ("transpose=clock", "", (90, False)),
    "right": ("transpose=cclock", HEVC, (-90, False)),
    "upside-down": ("hflip,vflip", "", (180, False)),
    "mirrored": ("hflip", "", (0, True)),
    "flipped": ("vflip", "", (180, True)),
    "transposed": ("transpose=cclock_flip", "", (-90, True)),
    "transverse": ("transpose=clock_flip", "", (90, True)),
    "anamorphic": ("scale=96:72,setsar=4/3", "", None),
    "odd-width": ("scale=96:72,setsar=129/96", HEVC, None),
    "hevc": ("null", HEVC, None),
    "variable": ("setpts=PTS+gt(N\\,20)*(N-20)*0.013/TB", "-fps_mode vfr -enc_time_base 1:1000", None),
}
ENCODED = VIDEOS.keys() - {"plain", "hevc", "variable"}
SETTINGS = ("scores.text=off", "clips.min=1 s", "cuts.detector=off", "input.opt_out=record")
CHEAP = ("--preset", "none", *(word for setting in SETTINGS for word in ("--set", setting)))


def write_video(path: Path, undo: str, options: str, matrix: tuple[int, bool] | None) -> None:
    """Each keyframe gets a position, as an AVCHD camera writes it."""
    graph = f"trim=start_frame=80:end_frame=120,setpts=PTS-STARTPTS,scale={SIZE[0]}:{SIZE[1]},setsar=1,{undo}"
    command = ["ffmpeg", "-v", "error", "-i", str(small_bikes()), "-vf", graph, "-g", "10", "-preset", "veryfast"]
    plain = path.with_suffix(".mov")
    subprocess.run([*command, "-crf", "15", "-threads", "1", *options.split(), str(plain)], check=True)
    with av.open(plain) as source, av.open(path, "w") as out:
        stream = out.add_stream_from_template(source.streams.video[0], opaque=True)
        if matrix:
            stream.set_display_rotation(matrix[0], hflip=matrix[1])
        header = b"\x4e\x01" if options == HEVC else b"\x06"
        note = header + bytes([5, len(AVCHD + POSITION)]) + AVCHD + POSITION + b"\x80"
        for packet in (each for each in source.demux(video=0) if each.size):
            copy = av.Packet(nal_units.join([note] * packet.is_keyframe, 4) + bytes(packet))
            copy.stream, copy.time_base, copy.is_keyframe = stream, packet.time_base, packet.is_keyframe
            copy.pts, copy.dts, copy.duration = packet.pts, packet.dts, packet.duration
            out.mux(copy)
    plain.unlink()


@pytest.fixture(scope="module")
def videos(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("home") / SECRET / "videos"
    (folder / "phone").mkdir(parents=True)
    for name, how in VIDEOS.items():
        write_video(folder / f"phone/{name}.mp4", *how)
        assert POSITION in (folder / f"phone/{name}.mp4").read_bytes()
        if name != "hevc":
            (folder / f"phone/{name}.txt").write_text(name)
    sidecar = {"license": "CC BY", "email": "ann@example.org", "robots_opt_out": "noimageindex", "elevation_deg": 10}
    (folder / "phone/plain.json").write_text(json.dumps(sidecar))
    (folder / "broken.mp4").write_text("no video")
    return folder


def curated(videos: Path, name: str) -> Path:
    with in_process():
        run("curate", videos, "-o", videos.parent / name, *CHEAP)
    return videos.parent / name


@pytest.fixture(scope="module")
def made(videos: Path) -> Path:
    return curated(videos, "dataset")


@pytest.fixture(scope="module")
def earlier(videos: Path) -> Path:
    """Stored as up to 0.11: with the user data, and without a column that says which clips players turn."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(assemble, "without_user_data", lambda data: data)
        patch.setattr(_rows, "has_display_transform", lambda data: None)
        dataset = curated(videos, "earlier")
    assert files_with(POSITION, dataset / "media")
    return dataset


@pytest.fixture(params=["made", "earlier"])
def dataset(request: pytest.FixtureRequest, videos: Path) -> Iterator[Path]:
    copy = shutil.copytree(request.getfixturevalue(request.param), videos.parent / "copy")
    yield copy
    shutil.rmtree(copy)


def samples_of(shards: Path) -> dict[str, tuple[dict[str, Any], bytes]]:
    """By the name of their video."""
    members = {}
    for path in shards.glob("*.tar"):
        with tarfile.open(path) as tar:
            members |= {each.name: tar.extractfile(each).read() for each in tar}
    rows = [json.loads(data) for name, data in members.items() if name.endswith(".json")]
    return {Path(row["source_uri"]).stem: (row, members[f"{row['clip_id']}.mp4"]) for row in rows}


def files_with(text: bytes, *places: Path) -> list[Path]:
    paths = [path for place in places for path in (place, *place.rglob("*")) if path.is_file()]
    assert paths
    return [path for path in paths if text in path.read_bytes()]


def in_pyav(mp4: bytes) -> tuple[np.ndarray, float]:
    with av.open(io.BytesIO(mp4)) as container:
        stream, frames = container.streams.video[0], list(container.decode(video=0))
        assert (stream.sample_aspect_ratio or 1) == 1
        assert stream.codec_context.framerate < 1000, "FFmpeg 5 takes a frame's duration from the header"
        assert "DISPLAYMATRIX" not in {kind.name for kind in frames[0].side_data}
        return np.stack([frame.to_ndarray(format="rgb24") for frame in frames]), float(stream.average_rate)


def in_opencv(path: Path) -> tuple[np.ndarray, float]:
    reader, frames = cv2.VideoCapture(str(path)), []
    while (read := reader.read())[0]:
        frames.append(read[1][..., ::-1])
    return np.stack(frames), reader.get(cv2.CAP_PROP_FPS)


def check(row: dict[str, Any], frames: np.ndarray, rate_fps: float, upright: np.ndarray) -> None:
    assert frames.shape == (row["frames"], row["height"], row["width"], 3), row["source_uri"]
    assert rate_fps == pytest.approx(row["rate_fps"], rel=1e-4), row["source_uri"]
    assert frames.shape[1:] == upright.shape[1:]
    errors = [
        np.abs(frames[0] - upright[0][turn].astype(int)).mean() for turn in (np.s_[:], np.s_[::-1], np.s_[:, ::-1])
    ]
    assert 3 * errors[0] < min(errors[1:]), row["source_uri"]


def test_frames_are_upright_with_square_pixels_and_as_the_json_says(dataset, tmp_path):
    samples = samples_of(dataset / "shards/default")
    assert samples.keys() == VIDEOS.keys()
    upright, _ = in_pyav(samples["plain"][1])
    for name, (row, mp4) in samples.items():
        (tmp_path / "clip.mp4").write_bytes(mp4)
        check(row, *in_pyav(mp4), upright)
        check(row, *in_opencv(tmp_path / "clip.mp4"), upright)
        assert row["codec"] == ("hevc" if name == "hevc" else "h264")
        clip = clipmill.open(dataset)[row["clip_id"]]
        assert clip.read_bytes() == mp4
        assert (len(mp4) == clip.media_size) == (name not in ENCODED)


@pytest.mark.long
@pytest.mark.parametrize("reader", ["torchcodec exact", "decord"])
def test_torchcodec_and_decord_read_the_same(dataset, reader, tmp_path):
    samples = samples_of(dataset / "shards/default")
    for name, (_, mp4) in samples.items():
        (tmp_path / f"{name}.mp4").write_bytes(mp4)
    run_in("readers", tmp_path, "python", PROGRAMS / "read_frames.py", *reader.split())
    for name, (row, _) in samples.items():
        read = np.load(tmp_path / f"{name}.npz")
        check(row, np.split(read["frames"], 2)[0], read["rate_fps"], in_pyav(samples["plain"][1])[0])


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::UserWarning")  # of stale scores and of two codecs
def test_trimmed_clips_and_a_trainers_folder_are_upright_and_without_the_position(dataset, tmp_path):
    clips = clipmill.open(dataset, "default")
    for clip in clips:
        if Path(clip.source_uri).stem in ("plain", "left", "hevc", "anamorphic"):
            clips.trim_clip(clip.clip_id, 0.0, 1.4)
    clips.write_shards()
    clips.export(tmp_path / "set", "folder", caption="none", trigger="bikes")
    samples = samples_of(dataset / "shards/default")
    upright, _ = in_pyav(samples["plain"][1])
    for row, mp4 in samples.values():
        (path,) = tmp_path.glob(f"set/clips/{row['clip_id']}*.mp4")
        check(row, *in_pyav(mp4), upright)
        check(row, *in_pyav(path.read_bytes()), upright)
    assert not files_with(POSITION, dataset / "shards", tmp_path / "set")


def test_a_job_stores_no_position(made):
    assert not files_with(POSITION, made)


def test_no_file_names_a_folder_above_the_input_or_has_a_sidecars_address(dataset, videos):
    rules = videos.parent / "rules.yaml"
    rules.write_text(json.dumps({"source_uri": {"not_matches": [f"{videos}/phone/left*"]}}))
    run("decide", dataset, "--rules", rules)
    run("export", dataset)
    run("export", dataset, "--for", "folder", "-o", dataset / "set")
    run("report", dataset)
    for text in (b"secret", b"client", str(videos.parents[1]).encode(), b"ann@example.org"):
        assert not files_with(text, dataset / "shards", dataset / "set", dataset / "report.html")
    assert "match phone/left" in (dataset / "shards/default/README.md").read_text()
    assert "source_uri phone/left.mp4" in (dataset / "report.html").read_text()
    row, _ = samples_of(dataset / "shards/default")["plain"]
    assert (row["source_uri"], row["license"], row["robots_opt_out"]) == ("phone/plain.mp4", "CC BY", "noimageindex")
    assert "phone/plain.mp4,10,CC BY,noimageindex" in (dataset / "set/columns.csv").read_text()
    assert ",phone/hevc.mp4," in (dataset / "set/left-out.csv").read_text()


def test_an_error_names_no_folder(dataset):
    shutil.rmtree(dataset / "shards")
    for tar in list(dataset.glob("media/*.tar")):
        tar.unlink()
        tar.mkdir()
    with pytest.warns(UserWarning, match="could not be exported"):
        clipmill.open(dataset, "default").write_shards()
    messages = pq.read_table(dataset / "shards/default/errors.parquet")["message"].to_pylist()
    assert messages
    assert not any("secret" in message for message in messages)


def test_the_json_is_small_and_the_index_names_the_models(made):
    samples = samples_of(made / "shards/default")
    (keys,) = {tuple(row) for row, _ in samples.values()}
    assert len(keys) <= 70
    assert not [key for key in keys if key.endswith(("_model", "_error", "_scored_on"))]
    assert {"sharpness", "motion_coarse", "camera"} <= set(keys)
    assert "aesthetic" not in keys
    assert (samples["left"][0]["caption"], samples["hevc"][0]["caption"]) == ("left", "")
    models = json.loads((made / "shards/default/index.json").read_text())["models"]
    assert models["sharpness"] == [clipmill.open(made)[0].sharpness_model]


@pytest.mark.long
def test_named_columns_stay_until_others_are_named(made, tmp_path):
    def further() -> set[str]:
        return samples_of(dataset / "shards/default")["plain"][0].keys() - usual.keys()

    def header() -> set[str]:
        return set(next(csv.reader(io.StringIO((tmp_path / "set/columns.csv").read_text()))))

    dataset, (usual, _) = shutil.copytree(made, tmp_path / "dataset"), samples_of(made / "shards/default")["plain"]
    folder = ("--for", "folder", "-o", tmp_path / "set")
    for options in (("--columns", "email,flow_d?,short_side"), ()):
        run("export", dataset, *options)
        assert further() == {"email", "flow_dx", "flow_dy", "short_side"}
    for options in (("--columns", "email,sharpness"), ()):
        run("export", dataset, *folder, *options)
        assert {"email", "sharpness"} < header()
    with pytest.raises(ValueError, match="no column 'emial'"):
        clipmill.open(dataset, "default").write_shards(columns=["emial"])
    assert (dataset / "shards/default/index.json").exists()
    run("export", dataset, "--columns", "none")
    run("export", dataset, *folder, "--columns", "none")
    assert not further()
    assert "email" not in header()


def test_a_lists_columns_leave_but_not_those_of_the_sidecars_beside_its_videos(videos, tmp_path):
    with zipfile.ZipFile(videos / "more.zip", "w") as archive:
        archive.write(videos / "phone/left.mp4", "day/left.mp4")
    rows = [("uri", "label", "depth"), (f"{videos}/phone/plain.mp4", "/m/09x0r", f"{videos}/depth/plain.npy")]
    with (tmp_path / "list.csv").open("w") as file:
        csv.writer(file).writerows(rows)
    with in_process():
        run("curate", tmp_path / "list.csv", videos / "more.zip", "-o", tmp_path / "out", *CHEAP)
    (videos / "more.zip").unlink()
    samples = samples_of(tmp_path / "out/shards/default")
    row, _ = samples["plain"]
    assert (row["source_uri"], row["label"], row["depth"]) == ("plain.mp4", "/m/09x0r", "plain.npy")
    assert "email" not in row
    assert {row["source_uri"] for row, _ in samples.values()} == {"plain.mp4", "zip://day/left.mp4::more.zip"}


@pytest.mark.parametrize(
    ("inputs", "uri", "relative"),
    [
        (["/data/in/"], "/data/in/a/b.mp4", "a/b.mp4"),
        (["/data", "/data/in"], "/data/in/b.mp4", "b.mp4"),
        (["/data/in"], "/data/inner/b.mp4", "b.mp4"),
        (["/data/*/*.mp4"], "/data/a/b.mp4", "a/b.mp4"),
        (["/data/Show [2020]"], "/data/Show [2020]/a/b.mp4", "a/b.mp4"),
        (["/data/{x,y}"], "/data/y/a/b.mp4", "a/b.mp4"),
        (["/data/list.csv"], "/data/a/b.mp4", "a/b.mp4"),
        (["/data"], "file:///data/a/caf%E9.mp4", "a/caf\ufffd.mp4"),
        (["/data"], "tar://k.mp4::/data/a/0.tar", "tar://k.mp4::a/0.tar"),
        (["../my/in"], "/home/ann/my/in/a/b.mp4", "a/b.mp4"),
        (["."], "/home/ann/b.mp4", "b.mp4"),
        (["s3a://client/in"], "s3://client/in/a/b.mp4", "a/b.mp4"),
        (["/data/list.txt"], "https://example.org/a/b.mp4?token=x", "https://example.org/a/b.mp4"),
    ],
)
def test_a_source_is_relative_to_its_input(inputs, uri, relative):
    assert JobInputs(input_folders(inputs)).relative(uri) == relative


@pytest.mark.parametrize(
    ("text", "public"),
    [
        ("/data/in/a/b.mp4: frames 3/4 are missing", "a/b.mp4: frames 3/4 are missing"),
        ("/data/in/a.mp4 is a copy of /data/Ann's own/b.mp4", "a.mp4 is a copy of b.mp4"),
        ("cannot open '/tmp/x y/clip.mp4': 1/2", "cannot open 'clip.mp4': 1/2"),
        ("zip://a.mp4::/data/x/a.zip", "zip://a.mp4::a.zip"),
        ("https://example.org/tmp/a, */tmp/*, AC/DC", "https://example.org/tmp/a, */tmp/*, AC/DC"),
    ],
)
def test_a_message_loses_its_folders(text, public):
    assert JobInputs(("/data/in",)).without_folders(text) == public


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::UserWarning")  # of stale scores
def test_selected_clips_describe_what_their_shards_hold(tmp_path):
    clips = clipmill.open(flawed_dataset(tmp_path / "dataset")).filter({"crop": "auto"}).save("repaired")
    clips.set_captions({clips[0].clip_id: "edited"})
    (shard,) = clips.write_shards(columns=["aspect_ratio", "start_pts"])
    with tarfile.open(shard) as tar:
        in_shard = [json.load(tar.extractfile(each)) for each in tar if each.name.endswith(".json")]
    names = ["clip_id", "width", "height", "aspect_ratio", "frames", "rate_fps", "duration_s", "codec", "start_pts"]
    expected = {row["clip_id"]: pytest.approx({name: row[name] for name in names}) for row in in_shard}
    for rows in (clips.to_arrow(names).to_pylist(), next(clips.parts(names)).to_pylist(), list(clips)):
        assert {row["clip_id"]: {name: row[name] for name in names} for row in rows} == expected
    assert clips.to_pandas()["caption"].fillna("").tolist() == [clip.caption or "" for clip in clips]
    assert clips[0]["caption"] == "edited"
    stored = clips.to_arrow(names, stored=True).to_pylist()
    assert stored == [{name: clip.stored[name] for name in names} for clip in clips]
    assert {name for name in names for row in stored if row[name] != clips[row["clip_id"]][name]} >= {
        "height",
        "frames",
    }

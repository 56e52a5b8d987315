"""A container's crop is applied, and what cannot be delivered as flat SDR video is refused.

The tags are patched in, as older versions of ffmpeg write none of them.
"""

import shlex
import struct
import subprocess

import numpy as np
import pytest

from curation.clips.delivery import OutputFormat, plan_delivery
from curation.clips.render import render_frames
from curation.video.bitstream.nal_units import join, split
from curation.video.clip_file import probed
from curation.video.frames import FilmFrames
from curation.video.probe import probe
from tests.curation.footage.footage_videos import X264, curated, decoded, ffmpeg
from tests.curation.inspected import key_frames

PATTERN = "-f lavfi -i testsrc2=s=128x64:r=25:d=0.4"
FRAMED = "-f lavfi -i color=gray:s=96x48:r=25:d=0.4,pad=128:64:8:4:red"  # 8 left, 4 top, 24 right, 12 bottom
X265 = "-c:v libx265 -preset ultrafast -x265-params log-level=none -tag:v hvc1"


def box(name, data):
    return struct.pack(">I", 8 + len(data)) + name + data


def with_box(path, new, tag=None):
    """The box goes to the end of the video's sample entry. The index must follow the media, as ffmpeg writes it."""
    data = bytearray(path.read_bytes())
    parents = [data.rfind(b"moov") - 4]
    for name in (b"trak", b"mdia", b"minf", b"stbl", b"stsd"):
        parents.append(data.find(name, parents[-1]) - 4)
    entry = parents[-1] + 16
    data[entry + 4 : entry + 8] = tag or data[entry + 4 : entry + 8]
    end = entry + struct.unpack_from(">I", data, entry)[0]
    data[end:end] = new
    for at in (*parents, entry):
        struct.pack_into(">I", data, at, struct.unpack_from(">I", data, at)[0] + len(new))
    path.write_bytes(data)
    return path


def element(name, data):
    return bytes.fromhex(name) + bytes([0x80 | len(data)]) + data


def with_elements(source, new, path):
    """The elements go into the track's `Video`, which takes the room from the track's name just before it."""
    name = b"x" * 100
    data = ffmpeg(f"{source} -write_crc32 0 -metadata:s:v title={name.decode()}", path).read_bytes()
    data = data.replace(element("536e", name), element("536e", name[len(new) :]), 1)
    video = data.index(b"\xb0\x81\x80\xba")  # PixelWidth, which follows the last byte of `Video`'s size
    path.write_bytes(data[: video - 1] + bytes([data[video - 1] + len(new)]) + new + data[video:])
    return path


def clap(width, height, right_of_middle, below_middle):
    return box(b"clap", struct.pack(">8i", width, 1, height, 1, right_of_middle, 1, below_middle, 1))


def pixel_crop(left, top, right, bottom):
    return b"".join(
        map(element, ("54cc", "54bb", "54dd", "54aa"), ([bytes([px]) for px in (left, top, right, bottom)]))
    )


def assert_gray(images):
    assert np.abs(np.asarray(images, int) - 128).max() < 40


@pytest.mark.parametrize(
    ("name", "options", "mode"),
    [
        ("a.mp4", X264, "smart"),
        ("a.mp4", X264, "keyframe"),
        ("a.mov", "-c:v prores", "smart"),
        ("a.mkv", X264, "smart"),
        ("a.webm", "-c:v libvpx-vp9 -deadline realtime", "smart"),
    ],
)
def test_a_crop_is_applied_to_clips_and_to_what_is_scored(tmp_path, name, options, mode):
    if name.endswith(("mp4", "mov")):
        path = with_box(ffmpeg(f"{FRAMED} {options}", tmp_path / name), clap(96, 48, -8, -4))
    else:
        path = with_elements(f"{FRAMED} {options}", pixel_crop(8, 4, 24, 12), tmp_path / name)
    (clip,), source = curated(path, mode=mode)
    assert (source["reason"], source["width"], source["height"]) == ("container_crop", 96, 48)
    assert (clip.row["width"], clip.row["height"], clip.row["frames"]) == (96, 48, 10)
    assert_gray([frame.to_ndarray(format="rgb24") for frame in decoded(clip.data)])
    assert_gray(key_frames(clip))
    assert b"clap" not in clip.data, "a player would crop it again"


def test_the_bitstreams_left_margin_is_cropped_although_libav_leaves_it(tmp_path):
    crop = "-bsf:v h264_metadata=crop_left=8:crop_top=4:crop_right=24:crop_bottom=12"
    (clip,), source = curated(ffmpeg(f"{FRAMED} {X264} {crop}", tmp_path / "a.mp4"))
    assert (source["reason"], clip.row["width"], clip.row["height"]) == ("container_crop", 96, 48)
    assert_gray([frame.to_ndarray(format="rgb24") for frame in decoded(clip.data)])
    assert_gray(key_frames(clip))


def test_a_crop_comes_before_the_rotation_and_is_rounded_inward(tmp_path):
    upright = ffmpeg(f"{FRAMED} {X264}", tmp_path / "a.mp4")
    turned = ffmpeg(f"-i {upright} -c copy -metadata:s:v rotate=90", tmp_path / "b.mp4")
    (clip,), _ = curated(with_box(turned, clap(94, 46, -8, -4)))
    frames = render_frames(bytes(clip.data), plan_delivery(clip.row, None, OutputFormat()))
    assert frames.shape[1:3] == (clip.row["height"], clip.row["width"]) == (92, 44)
    assert_gray(frames)


@pytest.mark.parametrize("size", [(128, 64), (4, 4)])
def test_a_crop_of_nothing_or_of_nearly_all_is_ignored(tmp_path, size):
    (clip,), source = curated(with_box(ffmpeg(f"{PATTERN} {X264}", tmp_path / "a.mp4"), clap(*size, 0, 0)))
    assert (source["reason"], clip.row["width"], clip.row["copied_s"]) == (None, 128, pytest.approx(0.4))


def test_a_stored_clip_keeps_the_size_in_its_row(tmp_path):
    """Earlier releases copied the tag into clips."""
    path = with_box(ffmpeg(f"{FRAMED} {X264}", tmp_path / "a.mp4"), clap(96, 48, -8, -4))
    with probed(path.read_bytes()) as info:
        ((_, image),) = FilmFrames(info).full([0])
    assert image.shape[:2] == (64, 128)


def test_a_tag_that_reads_like_side_data_is_no_reason(tmp_path):
    path = tmp_path / "a.mkv"
    title = "title=x\nSide data:\n  Frame Cropping: 8/8/8/8\n  Spherical Mapping: cubemap\n  Stream #0:0"
    command = f"ffmpeg -nostdin -v error {PATTERN} {X264} -metadata:s:v".split()
    subprocess.run([*command, title, str(path)], check=True)
    assert curated(path)[1]["reason"] is None


def refusal(path, reason):
    clips, source = curated(path)
    assert (clips, source["status"], source["reason"]) == ([], "failed", reason)
    return source["message"]


def sv3d(projection):
    return box(b"sv3d", box(b"svhd", bytes(5)) + box(b"proj", box(b"prhd", bytes(16)) + projection))


@pytest.mark.parametrize(
    ("new", "said"),
    [
        (sv3d(box(b"equi", bytes(20))), "(equirectangular)"),
        (sv3d(box(b"equi", bytes(12) + struct.pack(">2I", 1 << 30, 1 << 30))), "(tiled equirectangular)"),
        (sv3d(box(b"cbmp", bytes(12))), "(cubemap)"),
        (sv3d(box(b"cbmp", struct.pack(">3I", 0, 1, 0))), "(mesh or other)"),
        (sv3d(box(b"mshp", bytes(20))), "(mesh or other)"),
        (box(b"vexu", box(b"proj", box(b"prji", bytes(4) + b"hequ"))), "(half equirectangular)"),
        (box(b"vexu", box(b"proj", box(b"prji", bytes(4) + b"fish"))), "(fisheye)"),
    ],
)
def test_a_projection_in_mp4_is_refused(tmp_path, new, said):
    assert said in refusal(with_box(ffmpeg(f"{PATTERN} {X264}", tmp_path / "a.mp4"), new), "spherical")


@pytest.mark.parametrize(("kind", "private"), [(1, b""), (2, bytes(12)), (3, bytes(8))])
def test_a_projection_in_matroska_is_refused(tmp_path, kind, private):
    projection = element("7670", element("7671", bytes([kind])) + (element("7672", private) if private else b""))
    refusal(with_elements(f"{PATTERN} {X264}", projection, tmp_path / "a.mkv"), "spherical")


def test_a_projection_in_a_tag_or_in_the_bitstream_is_refused(tmp_path):
    xml = "-metadata:s:v spherical-video=<GSpherical:Spherical>true</GSpherical:Spherical>"
    refusal(ffmpeg(f"{PATTERN} {X264} {xml}", tmp_path / "a.mkv"), "spherical")
    raw = ffmpeg(f"{PATTERN} {X264}", tmp_path / "a.h264")
    nals = split(raw.read_bytes(), None)
    raw.write_bytes(join([*nals[:2], bytes([6, 150, 1, 0b01000100, 0x80]), *nals[2:]], None))
    refusal(ffmpeg(f"-i {raw} -c copy", tmp_path / "a.mp4"), "spherical")


def test_a_flat_projection_is_no_reason(tmp_path):
    rectilinear = box(b"vexu", box(b"proj", box(b"prji", bytes(4) + b"rect")))
    assert curated(with_box(ffmpeg(f"{PATTERN} {X264}", tmp_path / "a.mp4"), rectilinear))[1]["reason"] is None
    rectangular = element("7670", element("7671", b"\0"))
    assert curated(with_elements(f"{PATTERN} {X264}", rectangular, tmp_path / "a.mkv"))[1]["reason"] is None


def test_the_command_in_the_message_gives_a_flat_video(tmp_path):
    path = with_box(ffmpeg(f"{PATTERN} {X264} -t 0.1", tmp_path / "a.mp4"), sv3d(box(b"equi", bytes(20))))
    command = refusal(path, "spherical").partition("for instance: ")[2]
    command = command.replace("FILE", str(path)).replace("NEW.mp4", str(tmp_path / "new.mp4"))
    subprocess.run(shlex.split(command), check=True, capture_output=True)
    flat = probe(tmp_path / "new.mp4")
    assert (flat.projection, flat.display_size) == (None, (1280, 720))


def dolby_vision(profile, compatible_with):
    return box(b"dvcC", bytes([1, 0, profile << 1, 0b1101, compatible_with << 4]) + bytes(19))


@pytest.mark.parametrize(
    ("record", "tag", "remuxed"),
    [
        (dolby_vision(5, 0), b"dvh1", None),
        (dolby_vision(5, 0), b"hvc1", "a.mkv"),
        (dolby_vision(20, 0), b"hvc1", None),
        (b"", b"dvhe", None),
    ],
)
def test_dolby_vision_without_a_compatible_base_layer_is_refused(tmp_path, record, tag, remuxed):
    path = with_box(ffmpeg(f"{PATTERN} {X265}", tmp_path / "a.mp4"), record, tag)
    path = ffmpeg(f"-i {path} -c copy", tmp_path / remuxed) if remuxed else path
    assert "Dolby Vision profile" in refusal(path, "unsupported_color")


@pytest.mark.parametrize("tag", [b"hvc1", b"dvh1"])
def test_dolby_vision_with_a_base_layer_is_read(tmp_path, tag):
    clips, source = curated(with_box(ffmpeg(f"{PATTERN} {X265}", tmp_path / "a.mp4"), dolby_vision(8, 4), tag))
    assert (len(clips), source["reason"]) == (1, None)

"""Photos as phones save them: with a color profile, as HEIC, and upright."""

import io
import struct
import subprocess
import sys

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image, ImageCms, ImageOps

from model.commands.sample import sample
from model.data.decode import CannotRead, open_picture, upright_size
from model.tasks.random_model import tiny_random_model


def swapped_profile():
    """sRGB with its red and blue primaries exchanged."""
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    return profile.replace(b"rXYZ", b"-XYZ").replace(b"bXYZ", b"rXYZ").replace(b"-XYZ", b"bXYZ")


@pytest.mark.parametrize(
    ("color", "profile", "shown"),
    [
        ((200, 0, 0), swapped_profile(), (0, 0, 200)),
        ((200, 0, 0, 128), swapped_profile(), (0, 0, 100)),
        ((200, 0, 0), b"damaged", (200, 0, 0)),
    ],
    ids=["opaque", "transparent", "damaged"],
)
def test_a_color_profile_is_converted_to_srgb(color, profile, shown):
    Image.new("RGBA"[: len(color)], (4, 4), color).save(file := io.BytesIO(), "png", icc_profile=profile)
    assert np.abs(np.array(open_picture(file), int) - shown).max() <= 2


def test_heic_is_named(tmp_path):
    (tmp_path / "photo").write_bytes(struct.pack(">I", 24) + b"ftypheic\0\0\0\0mif1heic")
    with pytest.raises(CannotRead, match=r"HEIC photo.*convert it"):
        open_picture(tmp_path / "photo")


def test_sample_warns_of_a_photo_that_is_mostly_cropped_away(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tiny_random_model("image_to_video", frames=2).save("model")

    def said(size):
        Image.new("RGB", size).save("photo.png")
        done = CliRunner().invoke(sample, "image-to-video --model model --image photo.png --steps 1 --size 32x16")
        assert done.exit_code == 0, done.output
        return done.stderr

    assert "only the central 25% fits into 32x16. Crop it yourself, or give --size 16x32" in said((30, 60))
    assert "central" not in said((60, 40))


def exif_table(*entries):
    return struct.pack("<H", len(entries)) + b"".join(struct.pack("<HHII", *each) for each in entries) + bytes(4)


@pytest.mark.parametrize("odd", [(6, 10, 1, 56), (0, 2, 4, 0x32), (2, 9, 1, 2**31)], ids=["altitude", "text", "signed"])
def test_a_turned_photo_with_a_tag_of_an_unusual_type_is_read_upright(odd):
    exif = b"Exif\0\0II*\0\x08\0\0\0" + exif_table((274, 3, 1, 6), (34853, 4, 1, 38)) + exif_table(odd)
    Image.new("RGB", (32, 16)).save(file := io.BytesIO(), "jpeg", exif=exif + struct.pack("<ii", -5, 1))
    assert open_picture(file).size == upright_size(file) == (16, 32)


@pytest.mark.parametrize("kind", ["png", "tiff", "webp"])
def test_each_orientation_is_that_of_pillow(kind):
    for orientation in range(10):
        (exif := Image.Exif())[274] = orientation
        Image.frombytes("RGB", (3, 2), bytes(range(0, 180, 10))).save(file := io.BytesIO(), kind, exif=exif)
        wanted = ImageOps.exif_transpose(Image.open(file))
        assert (open_picture(file).tobytes(), upright_size(file)) == (wanted.tobytes(), wanted.size)


_UNDER_A_CAP = """
import resource, sys
import numpy, psutil
from model.data.decode import read_image
from model.data.photos import index_photos, photo_notes
import pyarrow
index = index_photos(sys.argv[1] + "/", pyarrow.schema([]))
resource.setrlimit(resource.RLIMIT_AS, [psutil.Process().memory_info().vms + 2**29] * 2)
print(*photo_notes(index), sep="\\n")
for name in sys.argv[2:]:
    try:
        print(name, read_image(open(f"{sys.argv[1]}/{name}", "rb").read(), (480, 832), crop=None).pixels.shape)
    except Exception as error:
        print(name, type(error).__name__)
"""


def test_photos_of_extreme_size_or_shape_are_left_out_by_name_under_a_cap_on_memory(tmp_path):
    sizes = {"strip": (2_000_000, 2), "pole": (1, 900), "huge": (13_000, 13_000), "bomb": (14_000, 14_000)}
    for name, size in (sizes | {"panorama": (9600, 300)}).items():
        Image.new("1", size).save(tmp_path / f"{name}.png")
    command = [sys.executable, "-c", _UNDER_A_CAP, tmp_path, *(path.name for path in tmp_path.iterdir())]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "panorama.png (1, 480, 832, 3)" in said
    for name in sizes:
        assert f"left out 1 photo ({name}.png): too" in said
        assert f"{name}.png CannotRead" in said

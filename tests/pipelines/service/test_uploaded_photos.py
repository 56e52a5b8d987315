"""Photos are sent to a job beside its videos, and stay out of its curation."""

import io
from pathlib import Path
from typing import Any

import pytest
from PIL import ExifTags, Image, ImageColor

from curation.storage.storage import Storage
from pipelines.service.jobs.record import RUN_FILE, Record, now, write_record
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service, refused
from tests.pipelines.service.test_uploads import RED, begin, check, put


def jpeg(colour: str) -> bytes:
    buffer = io.BytesIO()
    Image.new("RGB", (64, 48), colour).save(buffer, "JPEG")
    return buffer.getvalue()


def put_photo(service: Service, name: str, data: bytes, job: str = "phone") -> Any:
    return service.http.put(f"/api/jobs/{job}/photos", params={"name": name}, content=data)


def add_photo(service: Service, name: str, colour: str, job: str = "phone") -> str:
    """Send a photo whose caption is its colour, and return its stored name."""
    stored = put_photo(service, name, jpeg(colour), job).json()["name"]
    assert put_photo(service, f"{Path(stored).stem}.txt", colour.encode(), job).status_code == 200
    return stored


@pytest.mark.filterwarnings("ignore::PIL.Image.DecompressionBombWarning")
@pytest.mark.parametrize(("size", "fault"), [((13_000, 13_000), "too large"), ((2_000_000, 2), "too thin")])
def test_a_photo_of_extreme_size_is_refused_by_name(service: Service, size: tuple[int, int], fault: str) -> None:
    begin(service)
    Image.new("1", size).save(file := io.BytesIO(), "PNG")
    refused(put_photo(service, "a.png", file.getvalue()), 422, f"a.png: {fault}")


def handed_out(service: Service, name: str, **query: int) -> Image.Image:
    answer = service.http.get("/api/jobs/phone/photo", params={"name": name, **query})
    assert b"private" not in answer.content
    return Image.open(io.BytesIO(answer.content))


@pytest.mark.parametrize(
    ("suffix", "mode"),
    [("jpg", "RGB"), ("jpg", "CMYK"), ("png", "RGBA"), ("png", "P"), ("webp", "RGB"), ("avif", "RGB"), ("tif", "CMYK")],
)
def test_a_photo_is_handed_out_upright_and_without_its_metadata(service: Service, suffix: str, mode: str) -> None:
    begin(service)
    photo, exif = Image.new("RGB", (64, 48), "blue"), Image.Exif()
    photo.paste("red", (0, 0, 32, 48))  # its left half is the top
    exif.update({ExifTags.Base.Orientation: 6, ExifTags.Base.Artist: "private"})
    path = service.folder / f"a.{suffix}"
    photo.convert(mode).save(path, exif=exif, xmp=b"<private/>", comment="private")
    name = put_photo(service, path.name, path.read_bytes() + b"private").json()["name"]
    shown = handed_out(service, name)
    assert (shown.size, dict(shown.getexif())) == ((48, 64), {})
    assert shown.convert("RGB").getpixel((40, 8)) == pytest.approx((255, 0, 0), abs=8)
    assert handed_out(service, name, most_px=32).size == (24, 32)


def test_namesakes_keep_their_own_captions_and_a_repeated_photo_is_stored_once(service: Service) -> None:
    folder = begin(service).with_name("photos")
    red, blue = add_photo(service, "monday/IMG_1.JPG", "red"), add_photo(service, "tuesday/IMG_1.JPG", "blue")
    assert add_photo(service, "IMG_1.JPG", "red") == red
    assert {each["name"] for each in service.http.get("/api/jobs/phone/photos").json()} == {red, blue}
    for name, colour in ((red, "red"), (blue, "blue")):
        assert (folder / name).read_bytes() == jpeg(colour)
        assert handed_out(service, name).getpixel((0, 0)) == pytest.approx(ImageColor.getrgb(colour), abs=3)
        assert (folder / name).with_suffix(".txt").read_text() == colour
    assert service.http.delete("/api/jobs/phone/photos", params={"name": red}).status_code == 204
    assert {path.stem for path in folder.iterdir()} == {Path(blue).stem}

    put(service, "a.mp4", RED)
    assert service.http.post("/api/jobs/phone/inputs", json={"uploads": True}).json()["state"] == "queued"
    assert service.http.get("/api/jobs/phone/progress").json()["photos"] == 1


def test_what_is_no_photo_is_refused_and_leaves_nothing(service: Service) -> None:
    job = begin(service).parent
    before = sorted(job.rglob("*"))
    refused(put_photo(service, "a.jpg", b"<svg/>"), 422, "no image that can be read")
    refused(put_photo(service, "a.heic", b"photo"), 422, "export it as a JPEG")
    refused(put_photo(service, "a.mp4", RED), 422, "neither a photo")
    refused(put_photo(service, "../a.jpg", jpeg("red")), 422, "begins with a dot")
    refused(put_photo(service, "a.txt", b"words"), 409, "no photo of that name")
    refused(service.http.get("/api/jobs/phone/photo", params={"name": "../job.yaml"}), 404, "no photo called")
    refused(service.http.delete("/api/jobs/phone/photos", params={"name": "../job.yaml"}), 404, "no photo called")
    assert sorted(job.rglob("*")) == before


def test_photos_count_towards_the_limit(service: Service) -> None:
    begin(service)
    service.jobs.upload_limit = len(jpeg("red")) + 10
    refused(check(service, {}, photo_bytes=10**6), 413, "--upload-limit")
    assert put_photo(service, "a.jpg", jpeg("red")).status_code == 200
    refused(put_photo(service, "b.jpg", jpeg("blue")), 413, "has 10 B left")


def test_photos_stay_as_they_are_while_a_run_trains_on_them(service: Service) -> None:
    folder = begin(service).with_name("photos")
    name = add_photo(service, "a.jpg", "red")
    run = Storage(service.folder / "data/run")
    write_record(run, Record("run", "ann", now(), 1.0, kind="run", workers="1", reads=["phone"]))
    run.write(RUN_FILE, f"data: {{shards: [{folder}]}}".encode())
    service = Service(service.folder, FakeRay())
    refused(put_photo(service, "b.jpg", jpeg("blue")), 409, "the run run trains on these photos")
    refused(service.http.delete("/api/jobs/phone/photos", params={"name": name}), 409, "trains on these photos")
    service.jobs.cancel("run")
    assert service.http.delete("/api/jobs/phone/photos", params={"name": name}).status_code == 204

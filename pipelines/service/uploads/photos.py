"""`photos/` in a job's folder: uploaded photos with their captions, which are not curated, and which a run can read.

A stored name ends with a hash of the photo. So a namesake replaces nothing, and gets no caption but its own.
"""

import hashlib
import io
import posixpath
from pathlib import Path

from PIL import ImageOps

from curation.fetch.signature import is_animated_webp
from curation.images import ExtremeImage, open_image
from curation.storage.storage import Storage
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.record import ENDED
from pipelines.service.jobs.store import JobError

FOLDER = "photos"
TYPES = {".jpg": "jpeg", ".jpeg": "jpeg", ".jfif": "jpeg", ".png": "png", ".webp": "webp", ".avif": "avif"}
TYPES |= {".bmp": "bmp", ".tif": "tiff", ".tiff": "tiff"}
"""By suffix. In capitals, they are the names of Pillow's formats."""
UNREADABLE = (".heic", ".heif")
CAPTION = ".txt"
_MOST_CAPTION_BYTES = 1 << 20  # the trainer reads no larger one
_HASH_DIGITS = 10
_FORMATS = sorted({each.upper() for each in TYPES.values()})
_PNG_MODES = ("1", "L", "LA", "I;16", "I;16B", "P", "RGB", "RGBA")
_LOOKS = ("icc_profile", "transparency")  # of an image's metadata, only these change its pixels
_JPEG_QUALITY = 95


def suffix_of(name: str) -> str:
    return posixpath.splitext(name)[1].lower()


def photo_names(storage: Storage) -> list[str]:
    """Return a job's photos. Raises OSError."""
    return sorted(name for name in storage.names(FOLDER) if suffix_of(name) in TYPES and not name.startswith("."))


def check_fit(name: str, size: int) -> None:
    """Raise JobError(422) unless a file of this name and size can be a photo, or the caption of one."""
    if suffix_of(name) in UNREADABLE:
        raise JobError(422, f"{name}: HEIC cannot be read; export it as a JPEG")
    if suffix_of(name) not in (*TYPES, CAPTION):
        raise JobError(422, f"{name}: it is neither a photo nor a {CAPTION} file")
    if suffix_of(name) == CAPTION and size > _MOST_CAPTION_BYTES:
        raise JobError(422, f"{name}: a caption may have at most {_MOST_CAPTION_BYTES >> 20} MiB")


def check_unread(jobs: Jobs, job: str) -> None:
    """Raise JobError(409) while a run reads the job's photos: it could not restart on others."""
    for run in jobs.list():
        is_reader = run.record.kind == "run" and run.state not in ENDED and job in run.record.reads
        if is_reader and f"/{job}/{FOLDER}" in str(jobs.settings(run.record.id)):
            raise JobError(409, f"the run {run.record.id} trains on these photos; wait for it, or stop it")


def store(storage: Storage, name: str, staged: Path) -> str:
    """Store a photo, or the caption that is named as a stored one, and return its name. Raises JobError, OSError."""
    stem, suffix = posixpath.splitext(posixpath.basename(name))[0], suffix_of(name)
    if suffix == CAPTION:
        if not any(storage.exists(f"{FOLDER}/{stem}{each}") for each in TYPES):
            raise JobError(409, f"{name}: there is no photo of that name; take it from the answer to its upload")
        storage.write(f"{FOLDER}/{stem}{suffix}", staged.read_bytes())
        return stem + suffix
    try:
        open_image(staged, _FORMATS).close()
    except ExtremeImage as error:
        raise JobError(422, f"{name}: {error}") from None
    except OSError, ValueError:
        raise JobError(422, f"{name}: it is no image that can be read") from None
    with staged.open("rb") as file:
        if is_animated_webp(file.peek()):
            raise JobError(422, f"{name}: an animated WebP is a video; upload it as MP4 or WebM, or name its folder")
        stored = f"{stem}-{hashlib.file_digest(file, 'sha256').hexdigest()[:_HASH_DIGITS]}{suffix}"
    if not storage.exists(f"{FOLDER}/{stored}"):
        storage.create_from(f"{FOLDER}/{stored}", staged)
    return stored


def delete(storage: Storage, name: str) -> None:
    """Delete a photo with its caption. Raises JobError(404), OSError."""
    if name not in photo_names(storage):
        raise JobError(404, f"there is no photo called {name}")
    storage.remove_all([f"{FOLDER}/{name}", f"{FOLDER}/{posixpath.splitext(name)[0]}{CAPTION}"])


def without_metadata(photo: bytes, most_px: int | None = None) -> tuple[bytes, str]:
    """Return an uploaded image as it is handed out, and its media type. Raises JobError(422).

    It is upright and encoded again, so EXIF, XMP, comments and embedded files are gone, with the place and the time.
    """
    try:
        with open_image(io.BytesIO(photo), _FORMATS) as opened:
            is_jpeg = opened.format in ("JPEG", "MPO")
            if most_px:
                opened.thumbnail((most_px, most_px))
            image = ImageOps.exif_transpose(opened)
        looks = {key: image.info[key] for key in _LOOKS if key in image.info}
        if not is_jpeg and image.mode not in _PNG_MODES:
            image = image.convert("RGB")
            looks = {}  # the profile is that of other channels
        image.info = {}
        kind, encoded = "jpeg" if is_jpeg else "png", io.BytesIO()
        image.save(encoded, kind, quality=_JPEG_QUALITY, compress_level=1, **looks)
    except OSError, ValueError, SyntaxError:  # Pillow's errors of damaged files
        raise JobError(422, "it is no image that can be read") from None
    return encoded.getvalue(), f"image/{kind}"

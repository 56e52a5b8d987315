"""Films are told from other files by their first bytes, whatever they are called."""

import io
from pathlib import Path

import av
import numpy as np
import pytest

from curation.fetch.signature import HEAD_BYTES, is_film

pytestmark = pytest.mark.quick
MPEG_4 = ("mp4", "mov", "matroska", "avi", "nut")
MPEG_2 = ("mpegts", "vob", "mpeg2video", "mxf")
CODECS = (
    dict.fromkeys(MPEG_4, "mpeg4") | dict.fromkeys(MPEG_2, "mpeg2video") | {"flv": "flv", "asf": "wmv2", "rm": "rv10"}
)


def written(container: str, codec: str, **options: str) -> bytes:
    file = io.BytesIO()
    with av.open(file, "w", format=container, options=options) as out:
        stream = out.add_stream(codec, rate=25)
        stream.width, stream.height, stream.pix_fmt = 352, 288, "yuv420p"  # type: ignore[union-attr]
        frames = [av.VideoFrame.from_ndarray(np.full((288, 352, 3), 20 * k, np.uint8)) for k in range(9)]
        for packet in [p for frame in [*frames, None] for p in stream.encode(frame)]:  # type: ignore[union-attr,arg-type]
            out.mux(packet)
    return file.getvalue()


@pytest.mark.parametrize("container", CODECS)
def test_a_film_is_known_by_its_content(container: str) -> None:
    assert is_film(written(container, CODECS[container])[:HEAD_BYTES])


def test_a_camcorders_packets_carry_their_time() -> None:
    assert is_film(written("mpegts", "mpeg2video", mpegts_m2ts_mode="1")[:HEAD_BYTES])


def test_other_files_are_none() -> None:
    sound = io.BytesIO()
    with av.open(sound, "w", format="wav") as out:
        out.add_stream("pcm_s16le", rate=8000)
        out.mux([])
    photo = b"\0\0\0\x18ftypheic\0\0\0\0mif1heic"
    for data in (sound.getvalue(), photo, b"", b"G", b"uri\na.mp4\n", b"\x89PNG\r\n", Path(__file__).read_bytes()):
        assert not is_film(data[:HEAD_BYTES])

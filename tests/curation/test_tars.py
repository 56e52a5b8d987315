"""Our tars are what the standard library would write, since shards must keep their bytes."""

import io
import tarfile

import pytest

from curation.storage.tars import TarWriter

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("name", "format"), [("0123abcd.mp4", tarfile.USTAR_FORMAT), ("ä" * 120 + ".latents", tarfile.PAX_FORMAT)]
)
@pytest.mark.parametrize("sizes", [[], [0, 1, 511, 512, 513], [8704], [8705]])
def test_a_tar_has_the_bytes_of_tarfile(name: str, format: int, sizes: list[int]) -> None:
    ours, theirs = io.BytesIO(), io.BytesIO()
    with TarWriter(ours) as tar, tarfile.open(fileobj=theirs, mode="w", format=format) as expected:
        offsets = [tar.add(name, b"x" * size) for size in sizes]
        for size in sizes:
            member = tarfile.TarInfo(name)
            member.size = size
            expected.addfile(member, io.BytesIO(b"x" * size))
    assert ours.getvalue() == theirs.getvalue()
    assert tar.size == ours.tell()
    with tarfile.open(fileobj=io.BytesIO(ours.getvalue())) as read:
        assert offsets == [member.offset_data for member in read]

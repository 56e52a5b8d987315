"""Storage on a real S3 server."""

import pytest

from curation.storage.storage import Storage

pytestmark = pytest.mark.xdist_group("seaweedfs")


def test_create_refuses_an_existing_object(s3_bucket: str) -> None:
    storage = Storage(f"{s3_bucket}/out")
    storage.create("lock", b"first")
    with pytest.raises(FileExistsError):
        storage.create("lock", b"second")
    assert storage.read("lock") == b"first"

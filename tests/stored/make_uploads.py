"""Makes a service's jobs with uploads: `tests/stored/uploads/COMMIT.tar.xz`.

python -m tests.stored.make_uploads         # in a checkout of the release

data/phone/     a finished job on uploads with their captions; one video's C2PA manifest says that it is generated
data/waiting/   a job that has got one video with its caption, and waits for more
"""

from pathlib import Path

import pytest

from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.test_content_credentials import GENERATED, created, signed
from tests.pipelines.service.stepped_service import Service
from tests.pipelines.service.test_uploads import BLUE, RED, begin, curate_uploads, put
from tests.stored.list_names import release
from tests.stored.stored import alone, pack


def main() -> None:
    """Make everything, and pack it."""
    with alone() as place:
        service = Service(place, FakeRay())
        begin(service)
        files = {"trip/red.mp4": RED, "trip/red.txt": b"a red wall"}
        files |= {"generated.mp4": signed(BLUE, created(GENERATED)), "generated.txt": b"a blue wall"}
        for name, data in files.items():
            put(service, name, data).raise_for_status()
        assert len(curate_uploads(service, pytest.MonkeyPatch())) == 2

        begin(service, "waiting")
        for name, data in {"red.mp4": RED, "red.txt": b"a red wall"}.items():
            put(service, name, data, "waiting").raise_for_status()
        pack(place, Path(__file__).parent / "uploads" / f"{release()}.tar.xz")


if __name__ == "__main__":
    main()

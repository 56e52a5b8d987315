"""What the tests of the API share."""

from pathlib import Path

import pytest

from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service


@pytest.fixture
def service(tmp_path: Path) -> Service:
    return Service(tmp_path, FakeRay())

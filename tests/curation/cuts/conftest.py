"""What holds for a shot detector is tested on both cascades."""

import pytest

from curation.cuts import detector
from curation.video.probe import probe
from tests.curation.cuts.cut_films import Find


@pytest.fixture(params=["cascade", "paper"])
def found(request: pytest.FixtureRequest) -> Find:
    return lambda path: detector(request.param).detect(probe(path))

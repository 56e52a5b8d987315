"""The films of clip_films.py, each made when a test first asks for it."""

import pytest

from curation.cuts.cut import Cut
from curation.video.info import VideoInfo
from curation.video.probe import probe
from tests.curation.clips.clip_films import FILMS, Made, as_cut


@pytest.fixture(scope="session")
def made(tmp_path_factory: pytest.TempPathFactory) -> Made:
    folder = tmp_path_factory.mktemp("films")
    done: dict[str, tuple[VideoInfo, list[Cut]]] = {}

    def get(name: str) -> tuple[VideoInfo, list[Cut]]:
        if name not in done:
            labels = FILMS[name](folder / name)
            info = probe(labels.path)
            assert info.frames == labels.frames
            done[name] = info, [as_cut(info, join.start_frame, join.end_frame) for join in labels.joins]
        return done[name]

    return get

"""The benchmark reads the field's test sets of shot boundaries in the form in which they are given out."""

import hashlib
import json
from pathlib import Path

import pytest

from tests.benchmarks.shot_detection.cut_datasets import load
from tests.benchmarks.shot_detection.cut_scoring import Span, settled

pytestmark = pytest.mark.quick
HARD, DISSOLVE = Span("hard", 100, 100), Span("gradual", 201, 210)


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("name", "files"),
    [
        ("bbc", {"videos/bbc_01.mp4": "", "fixed/01-scenes.txt": "0\t99\n100\t200\n210\t400\n"}),
        ("rai", {"1.mp4": "", "labels/1_gt.txt": "0 99\n100 200\n210 400\n"}),
        ("shot", {"videos/316.mp4": "", "annotations/316.txt": "0\t99\n100\t200\n210\t400\n"}),
        ("shot", {"videos/316.mp4": "", "kuaishou_v2.txt": "316.mp4 401\n99,100\n200,,210\n300,57\n\n9.mp4  7\n1,2\n"}),
        (
            "clipshots",
            {
                "videos/test/a.mp4": "",
                "annotations/test.json": json.dumps(
                    {"a.mp4": {"transitions": [[99, 100], [200, 210]], "frame_num": 401}, "b.mp4": {"transitions": []}}
                ),
            },
        ),
    ],
)
def test_a_set_is_read_as_it_comes(tmp_path: Path, name: str, files: dict[str, str]) -> None:
    write(tmp_path, files)
    film = next(tmp_path.rglob("*.mp4"))
    assert load(name, tmp_path) == [(film, [HARD, DISSOLVE], [])]


def test_a_folder_without_the_set_says_how_it_is_laid_out(tmp_path: Path) -> None:
    write(tmp_path, {"videos/a.mp4": ""})
    with pytest.raises(SystemExit, match="1 films and 0 lists of labels"):
        load("rai", tmp_path)
    with pytest.raises(SystemExit, match="videos -h"):
        load("films", tmp_path)


def test_listed_films_are_known_by_what_is_in_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, {"any-name.webm": "a film"})
    film = {"sha256": hashlib.sha256(b"a film").hexdigest(), "doubtful": [[300, 320]]}
    film["transitions"] = [["hard", 100, 100], ["gradual", 201, 210]]
    monkeypatch.setenv("CLIPMILL_BENCHMARK_LISTS", str(tmp_path))
    (tmp_path / "cut_films.json").write_text(json.dumps([film]))
    ((path, spans, doubtful),) = load("films", tmp_path)
    assert (path.name, spans) == ("any-name.webm", [HARD, DISSOLVE])
    beside = Span("hard", 324, 324)
    assert settled([HARD, Span("hard", 310, 310), beside], doubtful) == [HARD]
    assert settled([HARD, beside], doubtful, [beside]) == [HARD, beside], "a label stands beside a doubtful stretch"

"""Films that people made, with their labels: real films of many kinds, and the field's public test sets as they come.

    name       films                    labels
    bbc        videos/bbc_NN.mp4        fixed/NN-*.txt          a shot a line: first and last frame
    clipshots  videos/**/NAME.mp4       annotations/test.json   transitions: last frame of a shot, first of the next
    shot       videos/ID.mp4            annotations/ID.txt      as bbc; or kuaishou_v2.txt, the set's own list
    rai        N.mp4                    labels/N_gt.txt         as bbc
    films      whatever they are called  cut_films.json in ../lists, which says where each film is from
    validation likewise                 cut_films_validation.json
    broadcast  likewise                 cut_films_broadcast.json: television and subtitles, with gradual transitions

`films` and `broadcast` are test sets: nothing is chosen by them. Changes to the detector are compared on `validation`.

Files may lie elsewhere under the folder; their names count (of listed films, what is in them). Films without labels are
passed over, and so are labels without a film.

`cuts --dataset films --one-core`. The videos come from 71 repositories (median 480p), and 20 are also tuning videos of
clean clips. Three trailers hold 211 of the transitions. There are 99 doubtful stretches. Rejected candidates do not
count, although a job splits a shot at a likely one.

`cuts --dataset broadcast`. Ten of the videos show sport, one a talk show and one a subtitled cartoon. They are
model-labelled from contact sheets and slices through time, and the ends of long dissolves are good to about two frames.
Four videos hold 35 of the gradual transitions, and 17 stretches are doubtful.
"""

import itertools
import json
import re
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.benchmarks.harness import find_listed, read_list
from tests.benchmarks.shot_detection.cut_scoring import Span

Labelled = tuple[Path, list[Span], list[Span]]
"""A film, its transitions, and stretches of which people would say different things: what is found there counts not."""
LISTED = {"films": "cut_films", "validation": "cut_films_validation", "broadcast": "cut_films_broadcast"}


def load(name: str, root: Path) -> list[Labelled]:
    """Films of a set with their transitions, in order of name.

    Raises:
        SystemExit: nothing of the set lies under `root`.
    """
    if name in LISTED:
        return _films(LISTED[name], root)
    films = {path.stem: path for path in root.rglob("*.mp4")}
    known = {_plain(film): spans for film, spans in DATASETS[name](root)}
    found = [(films[film], known[_plain(film)], list[Span]()) for film in sorted(films) if _plain(film) in known]
    if not found:
        raise SystemExit(
            f"{root}: {len(films)} films and {len(known)} lists of labels, and none of them belong together; "
            f"the set {name!r} is laid out as tests/benchmarks/shot_detection/cut_datasets.py says"
        )
    return found


def _films(listed: str, root: Path) -> list[Labelled]:
    found = []
    for path, film in find_listed(read_list(listed), root).items():
        doubtful = [Span("gradual", first, stop) for first, stop in film["doubtful"]]
        found.append((path, [Span(*each) for each in film["transitions"]], doubtful))
    return found


def _plain(name: str) -> str:
    """What the names of a film and of its labels have in common."""
    return re.sub(r"^bbc_|_gt$|-.*$|\.mp4$", "", name)


def _shots(paths: Iterable[Path]) -> Iterable[tuple[str, list[Span]]]:
    for path in paths:
        shots = [
            tuple(map(int, re.findall(r"\d+", line)[:2])) for line in path.read_text().splitlines() if line.strip()
        ]
        yield path.stem, _spans((before[1], after[0]) for before, after in itertools.pairwise(shots))


def _spans(transitions: Iterable[tuple[int, int]]) -> list[Span]:
    """From the last frame of a shot and the first of the next one; a few labels of these sets run backwards."""
    return [
        Span("hard", new, new) if new - old == 1 else Span("gradual", old + 1, new)
        for old, new in transitions
        if new > old
    ]


def _clipshots(root: Path) -> Iterable[tuple[str, list[Span]]]:
    for path in root.rglob("test.json"):
        for name, film in json.loads(path.read_text()).items():
            yield name, _spans(film["transitions"])


def _shot(root: Path) -> Iterable[tuple[str, list[Span]]]:
    yield from _shots(root.glob("**/annotations/*.txt"))
    for path in root.rglob("kuaishou_v2.txt"):
        for block in re.split(r"\n(?=\d+\.mp4)", path.read_text()):
            name, *lines = block.strip().splitlines()
            pairs = [re.findall(r"\d+", line) for line in lines]
            yield name.split()[0], _spans((int(pair[0]), int(pair[1])) for pair in pairs if len(pair) == 2)


DATASETS: dict[str, Callable[[Path], Iterable[tuple[str, list[Span]]]]] = {
    "bbc": lambda root: _shots(root.glob("**/fixed/*.txt")),
    "clipshots": _clipshots,
    "shot": _shot,
    "rai": lambda root: _shots(root.rglob("*_gt.txt")),
}

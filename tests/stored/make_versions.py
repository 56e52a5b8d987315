"""Makes a dataset with kept and held versions and a search index: `tests/stored/versions/COMMIT.tar.xz`.

python -m tests.stored.make_versions        # in a checkout of the release, after `make_stored`

dataset/       that of `make_stored`, whose unfinished run holds its first export. That export is also kept as `march`.
               Then one video was dropped, and the dataset exported again and indexed.
answers.json   what the release said about the versions, and what its index found
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from tests.stored.answers import of_shards, run
from tests.stored.list_names import release
from tests.stored.stored import pack, unpacked


def main() -> None:
    """Make everything, and pack it."""
    with unpacked(Path(__file__).with_name(f"{release()}.tar.xz")) as place:
        dataset = place / "dataset"
        run("export", dataset, "--keep", "march")
        run("edit", "drop", dataset, "--source", "three-shots.mp4")
        run("export", dataset)
        answers = {
            "march": of_shards(dataset / "versions/default/march"),
            "newest": of_shards(dataset / "shards/default"),
        }
        answers["example"] = min(answers["march"]).partition("/")[2]
        answers["found"] = search_by_index(dataset, answers["example"])

        packed = place / "packed"
        packed.mkdir()
        shutil.move(dataset, packed)
        (packed / "answers.json").write_text(json.dumps(answers))
        pack(packed, Path(__file__).parent / "versions" / f"{release()}.tar.xz")


def search_by_index(dataset: Path, example: str) -> list[dict[str, Any]]:
    """Return the clips that resemble one. All but the first have the index's estimate as their similarity."""
    with _index_for_few_clips():
        printed = run("find", dataset, "--like", example, "-n", 4, "--json")
    return [json.loads(line) for line in printed.splitlines() if line.startswith("{")]


@contextmanager
def _index_for_few_clips() -> Iterator[None]:
    with (
        mock.patch("pipelines.search.embedding_file.LARGE_FILE", 1),
        mock.patch("pipelines.search.index.EXACT_UP_TO", 1),
        mock.patch("pipelines.search.vectors.RERANKED", 1),
    ):
        yield


if __name__ == "__main__":
    main()

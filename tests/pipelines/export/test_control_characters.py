"""Control characters are not stored with a list's caption, and are not exported from any other."""

import json
import tarfile

import pytest

from curation.dataset.entries import CAPTION, Given
from pipelines.export.shards.write import export
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset

COLOURED = "\x1b[1;32ma bird\x1b(B\x1b[m \0"


@pytest.mark.parametrize(
    ("listed", "stored"),
    [
        (COLOURED, "a bird"),
        ("a \x1b]8;;file:///a\x1b\\bird\x1b]8;;\x07\x7f", "a bird"),
        ("a\vbird", "a bird"),
        ("\0\0", None),
        ("[32m] é\t鳥\na\u200db", "[32m] é\t鳥\na\u200db"),
    ],
)
def test_a_listed_caption_is_stored_as_plain_text(listed, stored):
    given = {"types": {CAPTION: "text"}, "parts": [{"entries": [[None, {CAPTION: listed}]]}]}
    (entry,) = Given.loads(json.dumps(given)).entries
    assert entry.row.get(CAPTION) == stored


def test_a_caption_that_was_stored_with_them_is_exported_without(tmp_path):
    root = make_dataset(tmp_path, clips=3, change=lambda _, row: row.update(caption_source=COLOURED))
    decide(str(root), {}, "default")
    export(str(root), "default")
    with tarfile.open(root / "shards/default/000000.tar") as tar:
        assert {tar.extractfile(each).read() for each in tar if each.name.endswith(".txt")} == {b"a bird"}

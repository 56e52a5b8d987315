"""Ids of 64 bits stay apart, although neighbouring ones are the same float."""

import json
import tarfile

import pyarrow as pa
import pytest
from click.testing import CliRunner

import clipmill
from curation.rules.matching import breaks
from curation.rules.rules import parse_rule
from pipelines.catalog.dataset import Dataset
from pipelines.changes.join import join
from pipelines.changes.merging._columns import Combiner
from pipelines.commands.main import main
from pipelines.errors import Refused
from pipelines.inputs.columns import Columns
from tests.pipelines.many_files import table_sizes
from tests.synthetic import make_dataset

FIRST = 7234567890123456789
IDS = [FIRST + step * 5 % 12 for step in range(12)]  # not in the order of the clips
EXTREMES = [-(2**63), -(2**63) + 1, 2**63 - 2, 2**63 - 1, 2**53, 2**53 + 1, 0, *[None] * 6]


@pytest.fixture(scope="module", params=[(1000, 8), (4, 1)], ids=["one part", "many parts"])
def clips(request, tmp_path_factory):
    with table_sizes(*request.param):
        opened = clipmill.open(make_dataset(tmp_path_factory.mktemp("ids") / "data", clips=13, sources=6))
        table = opened.to_arrow(["clip_id"]).append_column("post_id", pa.array([*IDS, None]))
        yield opened.join(table.append_column("extreme", pa.array(EXTREMES)))


def ids(clips, column="post_id"):
    return clips.to_arrow([column])[column].to_pylist()


def test_a_condition_compares_every_digit(clips):
    assert ids(clips.where(f"post_id={FIRST + 1}")) == [FIRST + 1]
    assert len(clips.where(f"post_id!={FIRST + 1}")) == 12
    counts = [len(clips.where(f"post_id{sign}{FIRST + 3}")) for sign in ("<", "<=", ">=", ">")]
    assert counts == [3, 4, 9, 8]
    for value in EXTREMES[:7]:
        assert ids(clips.where(f"extreme={value}"), "extreme") == [value]
    assert [len(clips.where(each)) for each in (f"extreme<{2**63}", f"extreme>={2**63}", "extreme>-1e30")] == [7, 0, 7]


def test_sorting_and_browsing_keep_every_digit(clips):
    assert ids(clips.sort("post_id")) == [*sorted(IDS), None]
    assert ids(clips.sort("post_id", descending=True)) == [*sorted(IDS, reverse=True), None]
    listed = CliRunner().invoke(main, ["browse", clips.path, "--sort=post_id"]).stdout
    assert [line.split()[0] for line in listed.splitlines()[:12]] == list(map(str, sorted(IDS)))
    assert sorted(clips.to_pandas(["post_id"])["post_id"].dropna()) == sorted(IDS)


@pytest.mark.parametrize(
    ("rules", "kept"),
    [
        ({"post_id": {"range": [FIRST + 2, FIRST + 4]}}, range(2, 5)),
        ({"post_id": {"drop_lowest": "25%", "drop_highest": "50%"}}, range(3, 6)),
        ({"balance": {"budget": "2 clips", "best": "post_id:high"}}, range(10, 12)),
        ({"balance": {"budget": "2 clips", "best": "post_id:low"}}, range(2)),
    ],
)
def test_a_rule_keeps_exactly_its_ids(clips, rules, kept):
    clips.decide(rules)
    assert sorted(ids(clipmill.open(clips.path).decision())) == [FIRST + step for step in kept]


@pytest.mark.parametrize(
    "clips",
    [pytest.param((1000, 8), id="one part"), pytest.param((4, 1), id="many parts", marks=pytest.mark.long)],
    indirect=True,
)
def test_a_saved_rule_and_its_shards_have_every_digit(clips, tmp_path):
    (tmp_path / "rules.yaml").write_text(f"post_id: {{min: {FIRST + 11}}}")
    assert clips.decide(tmp_path / "rules.yaml")["rules"]["post_id"]["resolved"] == {"min": FIRST + 11}
    (shard,) = clips.decision().write_shards()
    with tarfile.open(shard) as tar:
        samples = [json.load(tar.extractfile(each)) for each in tar if each.name.endswith(".json")]
    assert [sample["post_id"] for sample in samples] == [FIRST + 11]
    assert CliRunner().invoke(main, ["report", clips.path]).exit_code == 0
    assert f"at least {FIRST + 11}" in Dataset(clips.path).storage.read("report.html").decode()


def test_a_gate_compares_every_digit():
    rule = parse_rule("start_pts", {"min": FIRST + 1})
    assert [breaks(rule, {"start_pts": FIRST + step}) for step in range(2)] == [True, False]


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
def test_unsigned_hashes_in_a_text_file_keep_every_digit(tmp_path, suffix):
    root, file = str(make_dataset(tmp_path / "data", clips=3, media=False)), tmp_path / f"hashes.{suffix}"
    hashes = dict(zip(Dataset(root).clips()["clip_id"].to_pylist(), [2**64 - 1, 2**64 - 2, None], strict=True))
    if suffix == "csv":
        lines = ["clip_id,phash,mass", *(f"{key},{value or ''},1e30" for key, value in hashes.items())]
    else:
        lines = [json.dumps({"clip_id": key, "phash": value, "mass": 1e30}) for key, value in hashes.items()]
    file.write_text("\n".join(lines))
    assert CliRunner().invoke(main, ["join", root, str(file)]).exit_code == 0
    found = clipmill.open(root).where(f"phash={2**64 - 2}").to_arrow(["phash", "mass"])
    assert found.to_pylist() == [{"phash": str(2**64 - 2), "mass": 1e30}]


def test_ids_are_not_rounded_to_floats_without_a_word(tmp_path):
    dataset = Dataset(make_dataset(tmp_path / "data", clips=1, media=False))
    table = dataset.clips().select(["clip_id"]).append_column("post_id", pa.array([float(FIRST)]))
    assert "post_id has floats of 16 or more digits" in join(dataset, table).warnings()[0]

    part = pa.table({"post_id": IDS})
    with pytest.raises(Refused, match="would round them"):
        Combiner(pa.schema({"post_id": pa.float64()}), [], ()).widened(part)

    said = []
    columns = Columns(None, (), said.append)
    for cell in ("723456789012345678", "1.5"):
        columns.values({"post": cell})
    assert columns.types() == {"post": "text"}
    assert "would round" in said[0]

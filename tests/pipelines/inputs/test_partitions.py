"""`--partition`: every input has one owner, whatever its kind and wherever it is mounted."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner
from PIL import Image

import clipmill
from curation.fetch.archives import Archive
from curation.storage.storage import Storage
from pipelines.commands.curate import resolve
from pipelines.commands.main import main
from pipelines.inputs.partition import Owner, write_seen
from pipelines.job._inputs import read_inputs
from pipelines.spec import parse_spec
from tests.pipelines.job.described import described, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import write_short_films

TOTAL = 3
NAMES = [f"{number:02d}" for number in range(12)]


def files(root: Path) -> None:
    """Each has the same name, as in many downloads."""
    for name in NAMES:
        (root / name).mkdir()
        (root / name / "video.mp4").write_text(name)
        (root / name / "video.txt").write_text(f"caption {name}")


def archives(root: Path) -> None:
    for name in NAMES:
        packed(root / f"{name}.{'zip' if int(name) % 2 else 'tar'}", {f"{name}a.mp4": b"a", f"{name}b.mp4": b"b"})


def embedded(root: Path) -> None:
    for name in NAMES:
        pq.write_table(pa.table({"video": [name.encode() * 600] * 2}), root / f"{name}.parquet")


def frames(root: Path) -> None:
    for name in NAMES:
        (root / name).mkdir()
        for number in range(2):
            Image.new("RGB", (16, 16)).save(root / name / f"{number}.png")


def listing(rows: list[str], make: Callable[[Path], None] = files) -> Callable[[Path], None]:
    def write(root: Path) -> None:
        make(root)
        (root / "list.csv").write_text("\n".join(rows))

    return write


def zipped_list(root: Path) -> None:
    files(root)
    packed(root / "lists.zip", {"list.csv": "\n".join(["uri", *PATHS]).encode()})


PATHS = [f"{name}/video.mp4" for name in NAMES]
SPANS = [f"{path},{start},{start + 2}" for start in (0, 5) for path in PATHS]
MEMBERS = [f"tar://{name}{each}.mp4::{name}.tar" for name in NAMES[::2] for each in "ab"]
KINDS: dict[str, tuple[Callable[[Path], None], str, dict[str, Any]]] = {
    "folder": (files, "{}", {}),
    "glob": (files, "{}/*/video.mp4", {}),
    "names": (listing(["uri", *PATHS, "gone.mp4"]), "{}/list.csv", {}),
    "spans": (listing(["uri,start,end", *SPANS]), "{}/list.csv", {}),
    "urls": (listing(["uri", *(f"memory://videos/{path}" for path in PATHS)]), "{}/list.csv", {}),
    "zipped list": (zipped_list, "zip://list.csv::{}/lists.zip", {}),
    "archives": (archives, "{}", {}),
    "glob of archives": (archives, "{}/*.tar", {}),
    "members": (archives, "tar://*a.mp4::{}/*.tar", {}),
    "listed archives": (listing(["uri", *(f"{name}.tar" for name in NAMES[::2])], archives), "{}/list.csv", {}),
    "listed members": (listing(["uri", *MEMBERS], archives), "{}/list.csv", {}),
    "parquet": (embedded, "{}", {}),
    "frames": (frames, "{}", {"fps": 24}),
}


@pytest.mark.parametrize("kind", KINDS)
def test_partitions_divide_the_inputs_the_same_way_under_every_mount_point(kind: str, tmp_path: Path) -> None:
    make, uri, keys = KINDS[kind]
    here, there = tmp_path / "videos", tmp_path / "mnt/other/name"
    here.mkdir()
    make(here)
    shutil.copytree(here, there)

    def found(root: Path, partition: str | None) -> dict[str, Any]:
        sources = described(uri.format(root), partition=partition, **keys)
        return {name.replace(str(root), ""): entries for name, entries in sources.items()}

    whole, parts = found(here, None), [found(here, f"{number}/{TOTAL}") for number in range(TOTAL)]
    assert sum(map(len, parts)) == len(whole) > max(map(len, parts))
    assert {name: entries for part in parts for name, entries in part.items()} == whole
    assert [found(there, f"{number}/{TOTAL}") for number in range(TOTAL)] == parts


@pytest.mark.long
@pytest.mark.parametrize(
    "make",
    [
        archives,
        pytest.param(embedded, marks=pytest.mark.long),
        lambda root: [(root / f"{n}.mp4").write_text(n) for n in NAMES],
    ],
)
def test_files_named_one_by_one_have_the_owners_that_they_have_in_their_folder(make: Any, tmp_path: Path) -> None:
    make(tmp_path)
    for number in range(TOTAL):
        keys = {"partition": f"{number}/{TOTAL}"}
        single = {name for path in tmp_path.iterdir() for name in described(path, **keys)}
        assert single == set(described(tmp_path, **keys))


@pytest.mark.parametrize("kind", ["archives", "glob of archives", "members", "listed archives", "listed members"])
def test_an_archive_is_opened_only_by_its_owner(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make, uri, _ = KINDS[kind]
    make(tmp_path)
    opened, original = set(), Archive.__init__
    monkeypatch.setattr(Archive, "__init__", lambda self, *given: opened.add(given[1]) or original(self, *given))
    for number in range(TOTAL):
        opened.clear()
        sources = described(uri.format(tmp_path), partition=f"{number}/{TOTAL}")
        assert opened == {name.partition("::")[2] for name in sources}


def test_the_owner_of_a_name_never_changes() -> None:
    """Else an upgrade would curate videos twice, or not at all."""
    owners = [next(n for n in range(100) if Owner(f"{n}/100").owns_row(name)) for name in ("a.mp4", "b/caf\xe9.mp4")]
    assert owners == [52, 7]
    assert Owner(f"{owners[1]}/100").owns_row(".\\b\\cafe\u0301.mp4")


def test_a_renewed_signature_moves_no_video_unless_an_earlier_release_began_the_partition(tmp_path: Path) -> None:
    def owned(signature: str) -> list[bytes]:
        (tmp_path / "list.txt").write_text("\n".join(f"memory://videos/{name}.mp4?sig={signature}" for name in NAMES))
        keys = {"input": {"uris": [str(tmp_path / "list.txt")], "partition": "1/3"}, "output": str(tmp_path / "out")}
        named = read_inputs(parse_spec(keys, "test"), lambda _: None)
        write_seen(Storage(tmp_path / "out"), named.seen, named.hashes_secrets)
        return sorted(uri.partition(b"?")[0] for (uri,) in named.con.execute("SELECT uri FROM listed").fetchall())

    assert owned("first") == owned("second") != []
    (tmp_path / "out/partition.json").write_text('{"inputs": 12, "digest": 1}')
    assert owned("first") == owned("first") != owned("second")


def test_all_partitions_see_the_same_inputs_and_the_last_number_is_the_first(tmp_path: Path) -> None:
    files(tmp_path)
    specs = [parse_spec({"input": {"uris": [str(tmp_path)], "partition": f"{n}/3"}}, "test") for n in range(3)]
    (seen,) = {read_inputs(spec, lambda _: None).seen for spec in specs}
    assert seen.inputs == len(NAMES)
    assert described(tmp_path, partition="3/3") == described(tmp_path, partition="0/3")


@pytest.mark.parametrize("text", ["4/3", "0/0", "-1/3", "3", "a/b", "1/2/3", "", "0.5"])
def test_what_is_no_partition_is_refused(text: str, tmp_path: Path) -> None:
    for command in ("curate", "submit"):
        result = CliRunner().invoke(main, [command, str(tmp_path), "-o", str(tmp_path / "out"), "--partition", text])
        assert result.exit_code == 2
        assert "input.partition: write NUMBER/TOTAL, e.g. 3/100" in result.output
    assert resolve("videos", None, partition="003/100").input.partition == "3/100"


def test_an_empty_partition_finishes_and_a_folder_keeps_its_partition(tmp_path: Path) -> None:
    videos = write_short_films(tmp_path / "videos", 1)
    (videos / "000.json").write_text('{"stars": 4}')
    spec = {
        "input": {"columns": ["stars"]},
        "scores": {"text": "off", "motion": "off"},
        "clips": {"min": "1 s"},
        "decision": {"preset": "none", "rules": {"stars": {"min": 3}}},
        "progress": False,
    }
    with in_process():
        parts = [clipmill.curate(videos, tmp_path / f"part-{n}", partition=f"{n}/2", **spec) for n in range(2)]
        assert sorted(len(part.decision("default")) for part in parts) == [0, 1]
        assert not list(tmp_path.glob("part-*/shards"))
        with pytest.raises(clipmill.Refused, match=r"differs in input\.partition"):
            clipmill.curate(videos, tmp_path / "part-0", partition="1/2", **spec)
        (tmp_path / "nothing").mkdir()
        with pytest.raises(clipmill.Refused, match="no video files"):
            clipmill.curate(tmp_path / "nothing", tmp_path / "out", partition="0/2", **spec)

"""Shards and their indexes: what is read, and what is refused by name."""

import gzip
import io
import json
import tarfile
from pathlib import Path

import fsspec
import numpy as np
import pytest
from fsspec.implementations.memory import MemoryFileSystem

from model.data.buckets import Bucket
from model.data.dataset import ClipDataset, Source
from model.data.order import BatchPlan, Streams
from model.data.shards import ShardError, find_shards, open_shard, read_member
from model.data.table import SampleTable
from tests.model.data.small_dataset import order_over, shard_of_samples, small_dataset
from tests.model.training.training_shards import clip, write_shard

pytestmark = pytest.mark.quick


def test_shards_are_read_through_fsspec_by_range(shards: Path) -> None:
    memory = fsspec.filesystem("memory")
    for path in sorted(shards.glob("*.tar")):
        memory.pipe_file(f"/there/{path.name}", path.read_bytes())
    local = small_dataset(shards)
    table = SampleTable.open(["memory://there"])
    streams = Streams(0, "test")
    plan = BatchPlan([order_over(np.arange(len(table)), shard_of_samples(table), streams, window_shards=2)], 4, streams)
    far = ClipDataset(
        [Source(Bucket(4, 32, 32), table)], plan, streams, rates_fps=(3.0, 30.0), random_crop=True,
        caption_weights={"spatial": 0.5, "temporal": 0.5},
    )  # fmt: skip
    assert np.array_equal(far[(0, 0)].frames, local[(0, 0)].frames)


def test_a_missing_shard_is_named(tmp_path: Path, one: Path) -> None:
    with pytest.raises(ShardError, match=r"nowhere.*no shard there"):
        SampleTable.open([str(tmp_path / "nowhere")])
    dataset = small_dataset(one.parent)
    one.unlink()
    with pytest.raises(ShardError, match=r"000000\.tar: the shard is gone"):
        dataset[(0, 0)]


@pytest.mark.parametrize("pattern", ["", "*.tar", "*0.tar"])
def test_the_companion_files_of_macos_are_no_shards(tmp_path: Path, pattern: str) -> None:
    for name in ("000000.tar", "._000000.tar"):
        (tmp_path / name).touch()
    assert find_shards([str(tmp_path / pattern)]) == [str(tmp_path / "000000.tar")]


def test_a_store_that_cannot_be_asked_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    class NoCredentialsError(Exception):
        """As botocore's: no OSError."""

    def refuse(*_: object) -> None:
        raise NoCredentialsError("unable to locate credentials")

    with pytest.raises(ShardError, match=r"nonsense://bucket/x: cannot be listed: .*[Pp]rotocol"):
        find_shards(["nonsense://bucket/x"])
    monkeypatch.setattr(MemoryFileSystem, "isdir", refuse)
    with pytest.raises(ShardError, match=r"memory://x: cannot be listed: .*unable to locate"):
        find_shards(["memory://x"])


def test_a_truncated_shard_is_refused_before_training(one: Path) -> None:
    with open(one, "r+b") as file:
        file.truncate(one.stat().st_size - 5000)
    with pytest.raises(ShardError, match="truncated or changed"):
        open_shard(str(one))


def test_a_truncated_tar_without_index_is_refused(one: Path) -> None:
    one.with_suffix(".samples.parquet").unlink()
    with open(one, "r+b") as file:
        file.truncate(2000)
    with pytest.raises(ShardError, match=r"000000\.tar"):
        open_shard(str(one))


@pytest.mark.parametrize("prefix", ["./", "v1.0/", "./a.b/c/"])
def test_members_are_named_as_webdataset_names_them(tmp_path: Path, prefix: str) -> None:
    key, *rest = clip(0, size=(32, 48))
    write_shard(tmp_path / "0.tar", [(prefix + key, *rest)])
    assert open_shard(str(tmp_path / "0.tar")).table["key"].to_pylist() == [prefix + key]
    assert small_dataset(tmp_path, batch=1)[(0, 0)].key == prefix + key


def test_extensions_may_be_in_capitals_as_webdataset_allows(tmp_path: Path) -> None:
    key, video, facts, _ = clip(0, size=(32, 48))
    with tarfile.open(tmp_path / "0.tar", "w") as tar:
        for name, content in ((f"{key}.MP4", video), (f"{key}.Json", json.dumps(facts).encode()), (f"{key}.TXT", b"a")):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    sample = small_dataset(tmp_path, batch=1)[(0, 0)]
    assert sample.key == key
    table = open_shard(str(tmp_path / "0.tar")).table
    assert table["media"].to_pylist() == ["mp4"]
    assert table["frames"].to_pylist() == [facts["frames"]]


@pytest.mark.parametrize("form", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT, tarfile.USTAR_FORMAT])
@pytest.mark.parametrize("key", ["Straße", "ü" * 60])
def test_names_that_are_not_ascii_are_read_in_every_format(tmp_path: Path, form: int, key: str) -> None:
    _, video, facts, _ = clip(0, size=(32, 48))
    with tarfile.open(tmp_path / "0.tar", "w", format=form) as tar:
        for kind, content in (("mp4", video), ("json", json.dumps(facts).encode())):
            member = tarfile.TarInfo(f"{key}/0.{kind}")
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    assert small_dataset(tmp_path, batch=1)[(0, 0)].key == f"{key}/0"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"[]", "a JSON object is needed, not a list"),
        (b'{"frames": "x"}', "frames 'x': no int32"),
        (b'{"frames": 99999999999}', "frames 99999999999: no int32"),
        (b'{"camera": ["static"]}', r"camera \['static'\]: no string"),
        (b"\xff", "not JSON"),
    ],
)
def test_json_that_cannot_be_used_is_named(tmp_path: Path, text: bytes, message: str) -> None:
    with tarfile.open(tmp_path / "0.tar", "w") as tar:
        for name, data in (("a.mp4", b"film"), ("a.json", text)):
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    with pytest.raises(ShardError, match=rf"0\.tar: a\.json: {message}"):
        open_shard(str(tmp_path / "0.tar"))


def test_a_compressed_tar_is_said_to_be_one(one: Path) -> None:
    packed = one.with_name("packed.tar")
    packed.write_bytes(gzip.compress(one.read_bytes()))
    with pytest.raises(ShardError, match=r"packed\.tar: compressed with gzip.*decompress"):
        open_shard(str(packed))


def test_a_shard_replaced_by_another_of_the_same_size_is_noticed(one: Path) -> None:
    row = open_shard(str(one)).table.slice(0, 1).to_pylist()[0]
    data = bytearray(one.read_bytes())
    data[row["media_offset"] + 100] ^= 0xFF
    one.write_bytes(data)
    with pytest.raises(ShardError, match=r"damaged.*clip0000\.mp4"):
        read_member(str(one), "clip0000.mp4", row["media_offset"], row["media_size"], row["media_crc32"])
    with pytest.raises(ShardError, match="changed since it was indexed"):
        read_member(str(one), "clip0009.mp4", row["media_offset"], row["media_size"], None)
    with pytest.raises(ShardError, match="changed since it was indexed"):
        read_member(str(one), "clip0000.mp4", row["media_offset"] + 512, row["media_size"], None)


def test_an_index_beside_the_tar_gives_what_a_scan_gives(one: Path) -> None:
    indexed = open_shard(str(one)).table
    one.with_suffix(".samples.parquet").unlink()
    assert open_shard(str(one)).table.equals(indexed)


def test_the_index_that_export_writes_is_enough(one: Path) -> None:
    """Offsets only, as `clipmill export` leaves them: facts come from the samples' json."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    full = open_shard(str(one)).table
    one.with_suffix(".samples.parquet").unlink()
    rows = []
    with tarfile.open(one) as tar:
        for row in full.to_pylist():
            found = {"clip_id": row["key"], "duration_s": 1.0, "frames": row["frames"]}
            for kind in ("mp4", "json", "txt"):
                member = tar.getmember(f"{row['key']}.{kind}")
                found |= {f"{kind}_offset": member.offset_data, f"{kind}_size": member.size}
            rows.append(found)
    notes = {"clipmill_shard": json.dumps({"filesize": one.stat().st_size})}
    buffer = io.BytesIO()
    pq.write_table(pa.Table.from_pylist(rows).replace_schema_metadata(notes), buffer)
    one.with_suffix(".index.parquet").write_bytes(buffer.getvalue())
    table = open_shard(str(one)).table
    for name in full.schema.names:
        if not name.endswith("crc32"):
            assert table[name].to_pylist() == full[name].to_pylist(), name


def test_a_shard_that_was_replaced_is_read_when_it_is_opened_again(tmp_path: Path) -> None:
    """As by a program that trains, exports anew and trains again."""
    for number in range(2):
        sample = clip(number, size=(32, 48))
        write_shard(tmp_path / "new.tar", [sample])
        (tmp_path / "new.tar").replace(tmp_path / "0.tar")
        assert small_dataset(tmp_path, batch=1)[(0, 0)].key == sample[0]

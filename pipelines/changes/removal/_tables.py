"""What a removal asks about all videos, clips and shards. DuckDB holds their columns, and spills to disk."""

import re
import tarfile
from collections import Counter
from collections.abc import Collection, Iterable
from itertools import islice
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.files import read_columns
from pipelines.catalog.tables.spill import insert
from pipelines.changes.removal import shards
from pipelines.store.lookups import current_sources

_COLUMNS = (
    *("clip_id", "source_id", "source_uri", "duplicate_of"),
    *("duration_s", "media_file", "media_size", "thumbnail_size"),
)
_SHARDS_AT_ONCE = 256
_ASKED = "(FROM asked)"


class Source(NamedTuple):
    """Of a row of `sources/`."""

    source_uri: str
    source_id: str | None
    duplicate_of: str | None


class Tables:
    """The dataset's current sources, their stored clips, and the clips in its shards."""

    def __init__(self, dataset: Dataset) -> None:
        self._storage = storage = dataset.storage
        self._con = con = current_sources(dataset, ["duplicate_of"])
        empty = CLIPS.empty_table().select(_COLUMNS)
        insert(con, "stored", empty)
        for name in dataset.part_files("clips"):
            insert(con, "stored", pa.concat_tables([empty, *read_columns(storage, name, _COLUMNS)]))
        con.execute("CREATE VIEW clips AS FROM stored SEMI JOIN committed USING (source_id)")
        self._stems: list[str] = []

    def read_shards(self) -> None:
        """Take in what the shards hold now. Unlike the tables, they are not locked."""
        con, storage = self._con, self._storage
        con.execute("CREATE OR REPLACE TABLE exported (clip_id VARCHAR, shard INTEGER)")
        self._stems.clear()
        contents = (each for folder in shards.folders(storage) for each in shards.contents(storage, folder))
        while some := list(islice(contents, _SHARDS_AT_ONCE)):
            ids = pa.array([ids for _, ids in some], pa.list_(pa.string()))
            numbers = pc.add(pc.list_parent_indices(ids), len(self._stems))
            insert(con, "exported", pa.table({"clip_id": ids.flatten(), "shard": numbers}))
            self._stems += [stem for stem, _ in some]

    def close(self) -> None:
        """Free the memory."""
        self._con.close()

    def sources(self, column: str, values: Iterable[str | None]) -> list[Source]:
        """Those with one of these values."""
        return self._sources(f"{column} IN {_ASKED}", values)

    def containing(self, pattern: str) -> list[Source]:
        """The sources with this text in their uri, where `*` and `?` are wildcards."""
        expression = re.sub(r"([\\%_])", r"\\\1", pattern).replace("*", "%").replace("?", "_")
        return self._sources(f"source_uri LIKE {_ASKED} ESCAPE '\\'", [f"%{expression}%"])

    def clips(self, column: str, values: Iterable[str | None]) -> pa.Table:
        """Those with one of these values."""
        return self._query(f"FROM clips WHERE {column} IN {_ASKED} ORDER BY clip_id", values)

    def similar(self, clips: pa.Table) -> dict[str, int]:
        """By the uri of another video, how many of its clips are near-duplicates of these."""
        originals = pc.coalesce(clips["duplicate_of"], clips["clip_id"]).to_pylist()
        found = self._query(f"FROM clips WHERE coalesce(duplicate_of, clip_id) IN {_ASKED}", originals)
        others = found.filter(pc.invert(pc.is_in(found["clip_id"], clips["clip_id"])))
        return dict(sorted(Counter(others["source_uri"].to_pylist()).items()))

    def only_in_shards(self, ignored: Collection[str]) -> list[tuple[str, list[str]]]:
        """Each shard, without `.tar`, that has clips without a row, and their ids."""
        unknown = f"FROM exported ANTI JOIN clips USING (clip_id) WHERE clip_id NOT IN {_ASKED}"
        found = self._query(f"SELECT shard, list(clip_id) AS ids {unknown} GROUP BY shard ORDER BY shard", ignored)
        return [(self._stems[row["shard"]], row["ids"]) for row in found.to_pylist()]

    def in_shards(self, clip_ids: Collection[str]) -> dict[str, int]:
        """By folder, how many of these clips its shards hold."""
        found = self._query(f"SELECT shard FROM exported WHERE clip_id IN {_ASKED} ORDER BY shard", clip_ids)
        return dict(Counter(self._stems[shard].rpartition("/")[0] for shard in found["shard"].to_pylist()))

    def bytes_by_tar(self) -> dict[str, int]:
        """What the clips and thumbnails take in each file of `media/`, with their headers and padding."""
        block = tarfile.BLOCKSIZE
        sizes = (f"coalesce(({name} + {2 * block - 1}) // {block}, 0)" for name in ("media_size", "thumbnail_size"))
        sql = f"SELECT media_file, {block} * sum({' + '.join(sizes)}) FROM clips GROUP BY media_file"
        return dict(self._con.execute(sql).fetchall())

    def _sources(self, condition: str, values: Iterable[str | None]) -> list[Source]:
        rows = self._query(f"SELECT {', '.join(Source._fields)} FROM sources WHERE {condition}", values)
        return [Source(**row) for row in rows.to_pylist()]

    def _query(self, sql: str, values: Iterable[str | None]) -> pa.Table:
        self._con.register("asked", pa.table({"value": pa.array(values, pa.string())}))
        return self._con.sql(sql).to_arrow_table()

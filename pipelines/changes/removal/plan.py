"""What a removal will delete: found by reading, before anything changes."""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS, SIZES
from curation.dataset.segment import PRUNED
from curation.dataset.video_identity import NAMESAKE_SUFFIX, video_ids
from curation.fetch.location import is_glob, without_query
from curation.fetch.member import member_of
from curation.fetch.store_urls import last_segment, names_signed_url, spellings, unsigned
from curation.storage.store_cache import as_listed
from curation.storage.tars import BLOCK
from curation.url_secrets import without_passwords
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.corrected_rows import CorrectedRows, split_origins
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.files import is_written_by_job, read_columns, source_of
from pipelines.catalog.tables.spill import enough_room, insert
from pipelines.changes.removal import shards
from pipelines.changes.removal._copies import uncleared_exports
from pipelines.changes.removal._other_videos import certain_copies
from pipelines.changes.removal._takedown import Takedown
from pipelines.changes.removal._takedown import Trace as Trace
from pipelines.changes.removal.media import with_strays
from pipelines.changes.removal.places import find_traces
from pipelines.choices.footage.former_clips import former_clips
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.removed import COLUMNS, Removed, aliases_of, identities, is_removed, read_removed
from pipelines.inputs.sources import absolute, is_there
from pipelines.job.status.live import read_live
from pipelines.store.unscored import current_sources

# ----------------------------------------------------------------------------------------------------------------------
# What a removal asks about all videos, clips and shards. DuckDB holds their columns, and spills to disk.

_COLUMNS = (
    *("clip_id", "source_id", "source_uri", "duplicate_of"),
    *("duration_s", "media_file", *SIZES),
)
_SHARDS_AT_ONCE = 256
_ASKED = "(FROM asked)"
# A killed job may have stored a video's clips, and not yet its row.
_UNCOMMITTED = """
    CREATE TABLE begun AS SELECT DISTINCT source_uri, source_id FROM stored
    SEMI JOIN segments USING (source_id) ANTI JOIN committed USING (source_id);
    INSERT INTO sources BY NAME FROM begun;
    INSERT INTO committed BY NAME SELECT source_id FROM begun
"""


class Source(NamedTuple):
    """Of a row of `sources/`."""

    source_uri: str
    source_id: str | None
    duplicate_of: str | None


class Tables:
    """The dataset's current sources, their stored clips, and the clips in its shards."""

    @as_listed()
    def __init__(self, dataset: Dataset) -> None:
        self._storage = storage = dataset.storage
        self._con = con = current_sources(dataset, ["duplicate_of"])
        empty = CLIPS.empty_table().select(_COLUMNS)
        insert(con, "stored", empty)
        segments = set()
        for name in dataset.part_files("clips"):
            insert(con, "stored", pa.concat_tables([empty, *read_columns(storage, name, _COLUMNS)]))
            if is_written_by_job(name):
                segments.add(source_of(name))
        con.register("segments", pa.table({"source_id": pa.array(segments, pa.string())}))
        con.execute(_UNCOMMITTED)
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

    def namesakes(self, uris: Iterable[str]) -> set[str]:
        """The uris that are one of these with an id appended."""
        found = self._sources(f"regexp_replace(source_uri, '{NAMESAKE_SUFFIX}', '') IN {_ASKED}", uris)
        return {row.source_uri for row in found}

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
        """What the clips' members take in each file of `media/`, with their headers and padding."""
        sizes = (f"coalesce(({name} + {2 * BLOCK - 1}) // {BLOCK}, 0)" for name in SIZES)
        sql = f"SELECT media_file, {BLOCK} * sum({' + '.join(sizes)}) FROM clips GROUP BY media_file"
        return dict(self._con.execute(sql).fetchall())

    def _sources(self, condition: str, values: Iterable[str | None]) -> list[Source]:
        rows = self._query(f"SELECT {', '.join(Source._fields)} FROM sources WHERE {condition}", values)
        return [Source(**row) for row in rows.to_pylist()]

    def _query(self, sql: str, values: Iterable[str | None]) -> pa.Table:
        self._con.register("asked", pa.table({"value": pa.array(values, pa.string())}))
        return self._con.sql(sql).to_arrow_table()


# ----------------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Deletion:
    """What `remove` or `prune` deletes, or with `dry_run` would delete.

    Attributes:
        sources: URIs of the removed videos, their duplicates included.
        clips, seconds, bytes: of the clips whose media is deleted.
        shards: of `remove`, by folder, how many of these clips its shards hold.
        exports: of `remove`, by exported folder, how many of them it keeps because another copy of the dataset has
            exported them; -1 if it was not found. All other folders are cleared.
        decisions: of `prune`, by decision that was not named, how many of these clips it keeps.
        similar: of `remove`, by URI of another video, how many of its clips are near-duplicates of these. They stay.
        done_before: of `remove`, an earlier run has removed these videos, and nothing is left to delete.
        parts: of `remove` from a merged dataset, by part, how many clips are deleted there; -1 if it was not found.
        merged: by dataset that was merged from this one, how many clips `remove` deletes there, or `prune` spares for
            it; -1 if it was not found.
        namesakes: of `remove`, URIs of other videos that have had the same path. They stay.
        deleted, remaining: of `remove`, each `place` that holds something of the videos, and `what` that is.
    """

    sources: tuple[str, ...] = ()
    clips: int = 0
    seconds: float = 0.0
    bytes: int = 0
    shards: dict[str, int] = field(default_factory=dict)
    exports: dict[str, int] = field(default_factory=dict)
    decisions: dict[str, int] = field(default_factory=dict)
    similar: dict[str, int] = field(default_factory=dict)
    done_before: bool = False
    parts: dict[str, int] = field(default_factory=dict)
    merged: dict[str, int] = field(default_factory=dict)
    namesakes: tuple[str, ...] = ()
    deleted: tuple[Trace, ...] = ()
    remaining: tuple[Trace, ...] = ()


@dataclass(frozen=True)
class Removal:
    """The videos to remove. `seconds`: of each of their clips; `media`: the files that hold these."""

    videos: list[Removed]
    seconds: dict[str, float]
    media: list[str]
    deletion: Deletion


Planner = Callable[[Sequence[str]], Removal]


def plan_removal(dataset: Dataset, asked: Sequence[str]) -> Removal:
    """Raises DatasetError for a name that matches no video, or several by accident."""
    with planning(dataset) as plan:
        return plan(asked)


@contextmanager
def planning(dataset: Dataset) -> Iterator[Planner]:
    """Give a `plan_removal` that reads the tables only once. Each call sees the edits and shards of its moment."""
    with enough_room(DatasetError), closing(Tables(dataset)) as tables:
        yield partial(_plan, dataset, tables)


@as_listed()
def _plan(dataset: Dataset, tables: Tables, asked: Sequence[str]) -> Removal:
    tables.read_shards()
    edits = Edits(dataset).refresh()
    origins = split_origins(edits) if edits.corrected else {}
    videos, former = _with_former_clips(dataset, _videos(dataset, tables, asked, origins), origins)
    uris = {each.source_uri for each in videos}
    theirs = tables.clips("source_id", {each.source_id for each in videos})
    named = _with_corrected(theirs, origins, CorrectedRows(dataset, edits))
    seconds = former | dict(zip(named["clip_id"].to_pylist(), named["duration_s"].to_pylist(), strict=True))
    of_uri: dict[str, set[str]] = {uri: set() for uri in uris}
    shown = {unsigned(uri): uri for uri in uris} | {uri: uri for uri in uris}  # as shards have them
    uri_of = {each.source_id: each.source_uri for each in videos}
    for row in named.select(["clip_id", "source_id"]).to_pylist():
        of_uri[uri_of[row["source_id"]]].add(row["clip_id"])
    for stem, stale in tables.only_in_shards(origins):  # such as those of a file that was replaced after the export
        for sample in shards.origins(dataset.storage, stem, set(stale)):
            if sample.get("source_uri") in shown:
                seconds[sample["clip_id"]] = sample["duration_s"]
                of_uri[shown[sample["source_uri"]]].add(sample["clip_id"])
    videos = [each._replace(clip_ids=tuple(sorted(of_uri[each.source_uri].union(each.clip_ids)))) for each in videos]
    in_shards, similar = tables.in_shards(seconds), tables.similar(theirs)
    if similar:
        videos[0] = videos[0]._replace(copies=tuple(sorted(certain_copies(dataset, seconds).union(videos[0].copies))))
    takedown = Takedown(dataset, videos, seconds)
    exports, traces = uncleared_exports(takedown), find_traces(takedown)
    deleted = tuple(trace for trace in traces if not trace.remains)
    remaining = tuple(trace for trace in traces if trace.remains)
    is_listed = uris <= {each.source_uri for each in read_removed(dataset.storage)}
    done = is_listed and not (seconds or deleted or tables.sources("source_uri", uris))
    deletion = Deletion(tuple(sorted(uris)), *totals(theirs), in_shards, exports, {}, similar, done)
    deletion = replace(deletion, deleted=deleted, remaining=remaining)
    deletion = replace(deletion, namesakes=tuple(sorted(tables.namesakes(uris) - uris)))
    strays = with_strays(dataset.storage, tables.bytes_by_tar(), seconds)
    media = {*pc.unique(theirs["media_file"].drop_null()).to_pylist(), *strays}
    return Removal(videos, seconds, sorted(media), deletion)


def _videos(dataset: Dataset, tables: Tables, asked: Sequence[str], origins: Mapping[str, str]) -> list[Removed]:
    """Those that the names mean, with their copies. `origins`: see `split_origins`."""
    earlier = read_removed(dataset.storage)

    def known(rows: Iterable[Source]) -> list[Removed]:
        return [*(Removed(row.source_uri, row.source_id) for row in sorted(set(rows), key=itemgetter(0))), *earlier]

    clips = tables.clips("clip_id", {origins.get(name, name) for name in asked})
    video_of = dict(zip(clips["clip_id"].to_pylist(), clips["source_id"].to_pylist(), strict=True))
    rows = tables.sources("source_uri", {uri for name in asked for uri in _as_stored(name)})
    exact = known([*rows, *tables.sources("source_id", {*asked, *video_of.values()})])
    uris, awaited = set[str](), []
    for name in asked:
        paths, ids = _as_stored(name), {name, video_of.get(origins.get(name, name), name)}
        found = {each.source_uri for each in exact if each.source_uri in paths or each.source_id in ids}
        if not found and "://" in name:
            found = _signed(name, known(tables.containing(last_segment(name))))
        texts = paths | {last_segment(name)} if "://" in name else paths
        found = found or _named(name, known(row for text in texts for row in tables.containing(text)))
        if not found:
            awaited.append(_awaited(dataset, name))
        uris |= found
    uris |= {row.duplicate_of for row in tables.sources("source_uri", uris) if row.duplicate_of}
    named = [each for each in known(tables.sources("source_uri", uris)) if each.source_uri in uris]
    aliases = _sources_of(dataset, named)
    with_aliases = (Removed("", source_id, aliases=its) for source_id, its in aliases.items())
    aliases = _sources_of(dataset, [*named, *with_aliases])  # these find the other spans of the same files
    ids = {*aliases, *(each.source_id for each in named if each.source_id)}
    uris |= {row.source_uri for row in tables.sources("source_id", ids)}
    uris |= {row.source_uri for row in tables.sources("duplicate_of", uris)}
    every = (
        each for each in known(tables.sources("source_uri", uris)) if each.source_uri in uris or each.source_id in ids
    )
    return [each._replace(aliases=each.aliases or aliases.get(each.source_id or "", ())) for each in every] + awaited


def _awaited(dataset: Dataset, name: str) -> Removed:
    """Return a video that an unfinished job has yet to curate. Raises DatasetError for any other unknown name."""
    uri, is_unfinished = without_passwords(absolute(name)), read_live(dataset.storage) is not None
    if is_unfinished and has_films_name(without_query(name)) and not is_glob(name) and is_there(name):
        return Removed(uri)
    hint = "its job is unfinished, so give the whole path or URL of a video that it has not reached"
    if not is_unfinished:
        hint = "give its path or URL as in sources/, its file name, a pattern with *, its source_id or a clip's clip_id"
    raise DatasetError(f"{dataset} has no video {name!r}; {hint}")


def _as_stored(name: str) -> set[str]:
    """Return the texts that `sources/` can have for a path or URL."""
    return {name, *spellings(absolute(name))}


def _sources_of(dataset: Dataset, videos: Sequence[Removed]) -> dict[str, tuple[str, ...]]:
    """Return the aliases of each source that is of one of these videos, by `source_id`."""
    found = {}
    for table in dataset.source_parts(COLUMNS):
        rows = table.filter(is_removed(table, videos))
        columns = [each.to_pylist() for each in (rows["source_id"], *aliases_of(rows))]
        for source_id, *aliases in zip(*columns, strict=True):
            if source_id:
                found[source_id] = tuple(filter(None, aliases))
    return found


def _with_former_clips(
    dataset: Dataset, videos: list[Removed], origins: Mapping[str, str]
) -> tuple[list[Removed], dict[str, float]]:
    """Return the videos with the clips that they had before they were cut anew, and 0 seconds for each of these.

    What their paths held before counts too, unless the dataset still has that video under another name.
    """
    own = identities(videos)
    former = former_clips(dataset, own, [each.source_uri for each in videos])
    elsewhere = _present(dataset, set(former["video"].to_pylist()) - own)
    rows = [row for row in former.to_pylist() if row["video"] not in elsewhere]
    clip_ids = {row["clip_id"] for row in rows}
    clip_ids |= {clip_id for clip_id, origin in origins.items() if origin in clip_ids}
    first, *others = videos
    aliases = {*first.aliases, *(row["video"] for row in rows)}
    first = first._replace(clip_ids=tuple(clip_ids.union(first.clip_ids)), aliases=tuple(sorted(aliases)))
    return [first, *others], dict.fromkeys(clip_ids, 0.0)


def _present(dataset: Dataset, videos: Collection[str]) -> set[str]:
    wanted = pa.array(videos, pa.string())
    columns = map(video_ids, dataset.source_parts(COLUMNS) if videos else ())
    return {video for column in columns for video in column.filter(pc.is_in(column, wanted)).to_pylist()}


def _with_corrected(stored: pa.Table, origins: Mapping[str, str], corrections: CorrectedRows) -> pa.Table:
    """`clip_id`, `source_id` and `duration_s` of every id that these clips' videos may use; a later row counts.

    A part of a split that was undone is among them: its edits, choices and exported files can outlive it.
    """
    stored = stored.select(["clip_id", "source_id", "duration_s"])
    sources = stored["source_id"].take(pc.index_in(pa.array(origins.values(), pa.string()), stored["clip_id"]))
    former = pa.table([list(origins), sources, [0.0] * len(origins)], stored.schema)
    return pa.concat_tables([former.drop_null(), stored, corrections.applied(stored)])


def totals(clips: pa.Table) -> tuple[int, float, int]:
    """Number, seconds and stored bytes of these clips."""
    stored = clips.filter(pc.field("media_file") != PRUNED)
    size = sum(pc.sum(stored[name]).as_py() or 0 for name in SIZES)
    return clips.num_rows, round(pc.sum(clips["duration_s"]).as_py() or 0.0, 6), size


def _signed(name: str, known: list[Removed]) -> set[str]:
    """URIs with secrets that a URL means. Exports show them without these, and signatures are renewed."""
    found = [each for each in known if names_signed_url(name, each.source_uri)]
    if len(ids := {each.source_id for each in found} - {None}) > 1:
        raise DatasetError(f"{name} matches {len(ids)} videos; give the clip_id of one of the video's clips")
    return {each.source_uri for each in found}


def _named(name: str, known: list[Removed]) -> set[str]:
    """URIs of the videos that a file name, archive or pattern means."""
    exact = _as_stored(name)
    found = {each.source_uri for each in known if each.source_uri.partition("::")[0].endswith(f"/{name}")}
    found |= {each.source_uri for each in known if names_signed_url(name, each.source_uri)}
    if len(set(map(unsigned, found))) > 1:
        raise DatasetError(f"{name} matches {len(found)} videos; give the whole path: {', '.join(sorted(found)[:3])}")
    if not found:  # an archive, or a folder of frames: all that it holds
        archives = {member.archive for each in known if (member := member_of(each.source_uri))}
        exact_archives = archives & exact
        archives = exact_archives or {
            each for each in archives if each.endswith(f"/{name}") or names_signed_url(name, each)
        }
        if len(archives) > 1:
            raise DatasetError(f"{name} matches {len(archives)} archives or folders; give the whole path")
        found = {each.source_uri for each in known if each.source_uri.partition("::")[2] in archives}
    if not found and ("*" in name or "?" in name):
        patterns = [each.replace("[", "[[]") for each in (*exact, f"*/{name}")]
        found = {each.source_uri for each in known if any(fnmatchcase(each.source_uri, one) for one in patterns)}
    return found

"""What a removal will delete: found by reading, before anything changes."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.segment import PRUNED
from curation.fetch.member import member_of
from pipelines.catalog.corrected_rows import CorrectedRows, split_origins
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError
from pipelines.catalog.edits import Edits
from pipelines.export.trainers.locations import holding
from pipelines.job.removal import shards
from pipelines.job.removal.media import with_strays
from pipelines.job.sources.inputs import absolute
from pipelines.job.sources.removed import Removed, read_removed


@dataclass(frozen=True)
class Deletion:
    """What `remove` or `prune` deletes, or with `dry_run` would delete.

    Attributes:
        sources: URIs of the removed videos, their duplicates included.
        clips, seconds, bytes: of the clips whose media is deleted.
        shards: of `remove`, by folder, how many of these clips its shards hold.
        exports: of `remove`, by exported folder, how many of them it still holds. These folders are not changed.
        decisions: of `prune`, by decision that was not named, how many of these clips it keeps.
        similar: of `remove`, by URI of another video, how many of its clips are near-duplicates of these. They stay.
        done_before: of `remove`, an earlier run has removed these videos, and nothing is left to delete.
        parts: of `remove` from a merged dataset, by part, how many clips are deleted there; -1 if it was not found.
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


@dataclass(frozen=True)
class Removal:
    """The videos to remove. `seconds`: of each of their clips; `media`: the files that hold these."""

    videos: list[Removed]
    seconds: dict[str, float]
    media: list[str]
    deletion: Deletion


def plan_removal(dataset: Dataset, asked: Sequence[str]) -> Removal:
    """Raises DatasetError for a name that matches no video, or several by accident."""
    storage = dataset.storage
    sources = dataset.sources().select(["source_uri", "source_id", "duplicate_of"])
    earlier = read_removed(storage)
    known = [*(Removed(*row) for row in zip(*sources.select([0, 1]).to_pydict().values(), strict=True)), *earlier]
    clips = dataset.clips(
        ["clip_id", "source_uri", "duplicate_of", "duration_s", "media_file", "media_size", "thumbnail_size"]
    )
    every = _with_corrected(dataset, clips)
    uris = {uri for name in asked for uri in _named(dataset, name, known, every)}
    copies = sources.filter(pc.is_valid(sources["duplicate_of"])).to_pylist()
    uris |= {row["duplicate_of"] for row in copies if row["source_uri"] in uris}
    uris |= {row["source_uri"] for row in copies if row["duplicate_of"] in uris}
    ids = {each.source_id for each in known if each.source_uri in uris and each.source_id}
    videos = [each for each in known if each.source_uri in uris or each.source_id in ids]
    uris = {each.source_uri for each in videos}
    theirs = clips.filter(pc.is_in(clips["source_id"], pa.array(ids, pa.string())))
    named = every.filter(pc.is_in(every["source_id"], pa.array(ids, pa.string())))
    seconds = dict(zip(named["clip_id"].to_pylist(), named["duration_s"].to_pylist(), strict=True))
    of_uri: dict[str, set[str]] = {uri: set() for uri in uris}
    uri_of = {each.source_id: each.source_uri for each in videos}
    for row in named.select(["clip_id", "source_id"]).to_pylist():
        of_uri[uri_of[row["source_id"]]].add(row["clip_id"])
    in_shards: dict[str, int] = {}
    current = set(every["clip_id"].to_pylist())
    for folder in shards.folders(storage):
        for stem, held in shards.contents(storage, folder):
            if stale := set(held) - current:  # such as those of a file that was replaced after the export
                for sample in shards.origins(storage, stem, stale):
                    if sample.get("source_uri") in uris:
                        seconds[sample["clip_id"]] = sample["duration_s"]
                        of_uri[sample["source_uri"]].add(sample["clip_id"])
            if found := sum(each in seconds for each in held):
                in_shards[folder] = in_shards.get(folder, 0) + found
    videos = [each._replace(clip_ids=tuple(sorted(of_uri[each.source_uri].union(each.clip_ids)))) for each in videos]
    exports = holding(dataset, {clip for each in videos for clip in each.clip_ids})
    done = not seconds and uris.isdisjoint(sources["source_uri"].to_pylist())
    deletion = Deletion(tuple(sorted(uris)), *totals(theirs), in_shards, exports, {}, _similar(clips, theirs), done)
    media = {*pc.unique(theirs["media_file"].drop_null()).to_pylist(), *with_strays(storage, clips, seconds)}
    return Removal(videos, seconds, sorted(media), deletion)


def _with_corrected(dataset: Dataset, stored: pa.Table) -> pa.Table:
    """`clip_id`, `source_id` and `duration_s` of every id that may be in use; of two rows, the later one counts.

    A part of a split that was undone is among them: its edits, choices and exported files can outlive it.
    """
    stored, edits = stored.select(["clip_id", "source_id", "duration_s"]), Edits(dataset).refresh()
    if not edits.corrected:
        return stored
    origins = split_origins(edits)
    sources = stored["source_id"].take(pc.index_in(pa.array(origins.values(), pa.string()), stored["clip_id"]))
    former = pa.table([list(origins), sources, [0.0] * len(origins)], stored.schema)
    return pa.concat_tables([former, stored, CorrectedRows(dataset, edits).applied(stored)])


def _similar(clips: pa.Table, theirs: pa.Table) -> dict[str, int]:
    others = clips.filter(pc.invert(pc.is_in(clips["clip_id"], theirs["clip_id"])))
    originals = [pc.coalesce(each["duplicate_of"], each["clip_id"]) for each in (others, theirs)]
    return dict(sorted(Counter(others["source_uri"].filter(pc.is_in(*originals)).to_pylist()).items()))


def totals(clips: pa.Table) -> tuple[int, float, int]:
    """Number, seconds and stored bytes of these clips."""
    stored = clips.filter(pc.field("media_file") != PRUNED)
    size = sum(pc.sum(stored[name]).as_py() or 0 for name in ("media_size", "thumbnail_size"))
    return clips.num_rows, round(pc.sum(clips["duration_s"]).as_py() or 0.0, 6), size


def _named(dataset: Dataset, name: str, known: list[Removed], clips: pa.Table) -> set[str]:
    """URIs of the videos that a path, URL, id, file name or pattern means."""
    exact = {name, absolute(name)}
    ids = {name, *clips.filter(pc.field("clip_id") == name)["source_id"].to_pylist()}
    if found := {each.source_uri for each in known if each.source_uri in exact or each.source_id in ids}:
        return found
    found = {each.source_uri for each in known if each.source_uri.partition("::")[0].endswith(f"/{name}")}
    if len(found) > 1:
        raise DatasetError(f"{name} matches {len(found)} videos; give the whole path: {', '.join(sorted(found)[:3])}")
    if not found:  # an archive, or a folder of frames: all that it holds
        archives = {member.archive for each in known if (member := member_of(each.source_uri))}
        archives = archives & exact or {each for each in archives if each.endswith(f"/{name}")}
        if len(archives) > 1:
            raise DatasetError(f"{name} matches {len(archives)} archives or folders; give the whole path")
        found = {each.source_uri for each in known if each.source_uri.partition("::")[2] in archives}
    if not found and ("*" in name or "?" in name):
        patterns = [each.replace("[", "[[]") for each in (*exact, f"*/{name}")]
        found = {each.source_uri for each in known if any(fnmatchcase(each.source_uri, one) for one in patterns)}
    if not found:
        raise DatasetError(
            f"{dataset} has no video {name!r}; give its path or URL as in sources/, its file name, a pattern with *, "
            "its source_id or the clip_id of one of its clips"
        )
    return found

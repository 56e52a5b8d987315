"""Bring stored rows in line with their inputs as they are now."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.spans import id_with_spans
from curation.dataset.entries import CAPTION, INHERITED_TYPE, Given, schema_of
from curation.dataset.schema import CLIPS, CONTENT_ID, conformed, merged_schema
from curation.fetch import web_page
from curation.fetch.location import is_web
from curation.fetch.member import Entry, Time, seconds_at
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.scorers.built_in import SCORERS
from curation.scoring.plan import columns_of
from curation.url_secrets import without_passwords
from pipelines import hooks
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.tables.change import Change, Complete, FileContents, new_values, unchanged
from pipelines.catalog.tables.read import read_batches
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.inputs.found import Changed, Found
from pipelines.inputs.known_files import changed_row
from pipelines.store.commit import Committer, compact, compact_sources, duplicate_row
from pipelines.store.dependents import differing, without_outdated
from pipelines.store.missing_scores import written_columns
from pipelines.store.scored import take_in

# ----------------------------------------------------------------------------------------------------------------------
# Give stored clips the captions and columns that their lists and sidecars have now. No video is read for that.
#
# The clips are written first. Until `sources/` has the new `input_hash`, the next run starts over.

MADE_OF_CAPTION = frozenset(name for name, column in columns_of(SCORERS).items() if CAPTION in column.made_of)
"""The built-in scores that a new caption clears."""
_PLACE = ("clip_id", "source_id", "shot", "start_s", "duration_s", "rate_fps")
_OF_SERVERS = frozenset((*web_page.COLUMNS, "source_description", OPT_OUT))  # a download may have filled these
_SLACK_S = 0.25  # a span's edges move to the nearest frames, and a player counts from the start of the audio
_SOURCES_AT_ONCE = 10_000

Row = dict[str, Any]


def update_clips(dataset: Dataset, gates: Collection[str], changed: Changed) -> set[str]:
    """Update the clips of these videos. Returns the URIs of those that need nothing else.

    The others are left alone: their spans have changed, a column that a gate reads, or a declaration.
    """
    take_in(dataset)  # scores that a killed run has left may be of the former captions
    if not all(map(is_compacted, dataset.part_files("clips"))):
        compact(dataset)  # so that all clips of a video are in one file
    sources = _with_same_spans(dataset, changed)
    given_fields = schema_of(changed.types)
    fields = [CLIPS.field(CAPTION), CLIPS.field(f"{CAPTION}_model"), *given_fields]
    names = [field.name for field in fields]
    decisive = {name for name in names if name in (*gates, OPT_OUT) or name.startswith(INHERITED_TYPE)}
    schema = merged_schema([dataset.clip_schema(), given_fields])
    of_values = pa.schema([CLIPS.field("source_id"), CLIPS.field("clip_id"), *fields])
    con = spilling()
    insert(con, "new_values", of_values.empty_table())
    source_ids = pa.array(sources, pa.string())
    for file in dataset.part_files("clips") if sources else ():
        by_source = _clips_by_source(dataset, file, source_ids, [*_PLACE, *names], schema)
        given = changed.given([sources[source_id]["source_uri"] for source_id in by_source])
        values: list[Row] = []
        for source_id, clips in by_source.items():
            uri = sources[source_id]["source_uri"]
            rows = _new_rows(clips, given[uri], names, _OF_SERVERS if is_web(uri) else ())
            if rows is not None and _is_enough(clips, rows, decisive, uri not in changed.unseen):
                values += rows
            else:
                del sources[source_id]
        insert(con, "new_values", pa.Table.from_pylist(values, of_values))
    if sources:
        compact(dataset, new_values(con, partial(_with_values, fields), list(given_fields)))
        committer = Committer(dataset)
        for row in sources.values():
            committer.add(row | {"input_hash": changed.hashes[row["source_uri"]]})
        committer.flush()
        compact_sources(dataset)
    return {row["source_uri"] for row in sources.values()}


def _with_same_spans(dataset: Dataset, changed: Changed) -> dict[str, Row]:
    """Return the rows of those sources whose id, which covers their spans, would be the same again."""
    found = {}
    stored = dataset.sources(list(changed.hashes)).filter(pc.field("status") == "ok")
    for batch in stored.to_batches(_SOURCES_AT_ONCE):
        given = changed.given(batch["source_uri"].to_pylist())
        for row in batch.to_pylist():
            if row[CONTENT_ID] and id_with_spans(row[CONTENT_ID], given[row["source_uri"]].entries) == row["source_id"]:
                found[row["source_id"]] = row
    return found


def _clips_by_source(
    dataset: Dataset, file: str, source_ids: pa.Array, columns: list[str], schema: pa.Schema
) -> dict[str, list[Row]]:
    """Return the clips of these sources in one file, in the order in which they were planned."""
    found = defaultdict(list)
    if batches := list(read_batches(dataset.storage, [file], columns, schema)):
        clips = pa.concat_tables(batches).filter(pc.field("source_id").isin(source_ids))
        for clip in clips.sort_by([("shot", "ascending"), ("start_s", "ascending")]).to_pylist():
            found[clip["source_id"]].append(clip)
    return found


def _new_rows(clips: list[Row], given: Given, names: list[str], lasting: Collection[str]) -> list[Row] | None:
    """Return each clip's values, or None if its span cannot be told. `lasting`: columns that are never cleared."""
    entries = _entries_of(clips, given.with_defaults({}).entries)  # as a worker takes them: without passwords
    if entries is None:
        return None
    rows = []
    for clip, entry in zip(clips, entries, strict=True):
        cleared = {name: None for name in names if name not in lasting}
        rows.append(clip | cleared | entry.row)
    return rows


def _entries_of(clips: list[Row], entries: Sequence[Entry]) -> list[Entry] | None:
    """Return the entry that each clip was cut from. Shots are numbered span by span, also where spans overlap."""
    if len({entry.span for entry in entries}) == 1:
        return [entries[0]] * len(clips)
    spans: dict[tuple[float, float], Entry] = {}
    try:
        for entry in entries:
            spans.setdefault(_bounds_s(entry.span or (0.0, None), clips[0]["rate_fps"]), entry)
    except ValueError:
        return None
    left = iter(sorted(spans))
    span, taken_s = next(left), 0.0  # how far the span's clips reach so far
    found = []
    for clip in clips:
        start_s, end_s = clip["start_s"], clip["start_s"] + clip["duration_s"]
        while not _holds((max(span[0], taken_s), span[1]), start_s, end_s):
            if (following := next(left, None)) is None:
                return None
            span, taken_s = following, 0.0
        found.append(spans[span])
        taken_s = end_s
    return found


def _bounds_s(span: tuple[Time, Time | None], rate_fps: float) -> tuple[float, float]:
    start, end = span
    return seconds_at(start, rate_fps), np.inf if end is None else seconds_at(end, rate_fps)


def _holds(span: tuple[float, float], start_s: float, end_s: float) -> bool:
    slack_s = min(_SLACK_S, (end_s - start_s) / 2)
    return span[0] - slack_s < start_s and end_s < span[1] + slack_s


def _is_enough(clips: list[Row], rows: list[Row], decisive: Collection[str], is_found: bool) -> bool:
    """Return whether these values are all that changes. A video that was not found may only have lost its sidecar."""
    for old, new in zip(clips, rows, strict=True):
        if any(old[name] != new[name] for name in decisive):
            return False
        if not is_found and any(new[name] is None and old[name] is not None for name in old):
            return False
    return True


def _with_values(fields: list[pa.Field], values: pa.Table, clips: pa.Table) -> pa.Table:
    """Give a batch its values, and clear the scores that were computed from the former ones."""
    clips = conformed(clips, merged_schema([clips.schema, pa.schema(fields)]))
    places = pc.index_in(clips["clip_id"], values["clip_id"])
    changed = {}
    for field in fields:
        column = pc.if_else(places.is_valid(), values[field.name].take(places).cast(field.type), clips[field.name])
        changed[field.name] = differing(clips[field.name], column)
        clips = _with_column(clips, field.name, column)
    staying = pa.array(np.arange(len(clips)), mask=changed[CAPTION])
    for name in written_columns(MADE_OF_CAPTION):
        changed[name] = changed[CAPTION]
        clips = _with_column(clips, name, clips[name].take(staying))
    return without_outdated(clips, changed)


def _with_column(clips: pa.Table, name: str, column: pa.ChunkedArray) -> pa.Table:
    return clips.set_column(clips.schema.get_field_index(name), clips.field(name), column)


# ----------------------------------------------------------------------------------------------------------------------
# Give sources of a dataset new names. Their clips keep their ids, and with these all edits and decisions.


def rename_sources(dataset: Dataset, moved: Mapping[str, Found], *, displaced: bool = False) -> None:
    """The clips come first: until `sources/` follows, a next run starts over.

    Args:
        moved: the new file by the old uri.
        displaced: the old uris have other content now, which is to be curated.
    """
    old = pa.array(moved, pa.string())
    new = pa.array([each.uri for each in moved.values()], pa.string())
    is_affected = pc.field("source_uri").isin(old) | pc.field("duplicate_of").isin(old)
    named = (table.filter(is_affected) for table in dataset.source_parts(["source_uri", "duplicate_of"]))
    affected = dataset.sources(pa.concat_tables(named)["source_uri"].to_pylist()).filter(is_affected)

    def for_file(contents: FileContents) -> Complete:
        uris = affected["source_uri"].filter(pc.is_in(affected["source_id"], contents.sources))
        is_here = pc.is_in(old, uris)
        return partial(_renamed, old.filter(is_here), new.filter(is_here)) if len(uris) else unchanged

    compact(dataset, Change(for_file))
    committer = Committer(dataset)
    for row in affected.to_pylist():
        uri, original = row["source_uri"], row["duplicate_of"]
        if original in moved:
            row |= {"duplicate_of": moved[original].uri, "message": f"has the content of {moved[original].uri}"}
        if uri in moved:
            file = moved[uri]
            message = row["message"] and without_passwords(row["message"].replace(uri, file.uri))
            row |= {"source_uri": file.uri, "file_version": file.version, "message": message}
        committer.add(row)
        if uri in moved and displaced:
            committer.add(changed_row(uri))
        elif uri in moved:  # should the job be killed before this row is deleted, the video still counts once
            committer.add(duplicate_row(uri, row["source_uri"], None))
    committer.flush()
    compact_sources(dataset, without=None if displaced else old)


def delete_sources(dataset: Dataset, uris: Sequence[str]) -> None:
    """Delete these videos' rows and clips. Unlike a takedown, this changes no export and lets them come back."""
    hooks.call("before_replacing", dataset, dataset.sources(uris).filter(pc.field("status") == "ok").to_pylist(), False)
    compact(dataset, without=pa.array(uris, pa.string()))


def _renamed(old: pa.Array, new: pa.Array, clips: pa.Table) -> pa.Table:
    uris = pc.coalesce(new.take(pc.index_in(clips["source_uri"], old)), clips["source_uri"])
    return clips.set_column(clips.schema.get_field_index("source_uri"), clips.field("source_uri"), uris)

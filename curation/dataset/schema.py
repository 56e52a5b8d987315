"""The dataset's tables: every column with its unit. Curation, dashboard and trainer share this and nothing else.

A score is three columns: the value, `<column>_error` (why there is none) and `<column>_model` (what measured it).
Exactly one of value and error is set once a stage has looked at a clip; neither is set when the stage was off or a
gate stopped the clip before it. A score of the delivered image also has `<column>_scored_on`, the crop that it saw.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, get_args

import pyarrow as pa

from curation.clips.correction import CORRECTION, MANUAL_CROP
from curation.clips.delivery import DISPLAY_TRANSFORM, SOURCE_BITS
from curation.dataset.entries import MARK
from curation.fetch.content_credentials import SOURCE_TYPE
from curation.scorers.built_in import SCORERS
from curation.scoring.column import Column, Words, all_fields, is_score, stored_words
from curation.scoring.column import field as _field
from curation.scoring.plan import columns_of
from curation.scoring.scorer import INSPECT, STAGES
from curation.video.scan import Scan

VERSION = 1
MIN_CLIP = "min_clip_s"
CONTENT_ID = "source_content_id"  # lists often have a column `video_id` or `content_id` of their own
MEMBERS = {"media": "mp4", "thumbnail": "jpg", "evidence": "evidence"}
"""What a clip has in its tar, with the suffix of each."""
OFFSETS, SIZES = (tuple(f"{member}_{what}" for member in MEMBERS) for what in ("offset", "size"))
POINTERS = ("media_file", *OFFSETS, *SIZES)


Score = Column
"""One measured property of a clip."""

_COLUMNS = (
    *columns_of(SCORERS).values(),
    # No scorer gives these: the one depends on all other clips, and the other is known when the clip is cut.
    Score(
        "near_duplicate",
        "number",
        "cosine",
        "similarity to the closest clip that ranks higher: of the embeddings, or at least 0.95 for a copy",
        "low",
        beside=(
            _field("nearest_clip", pa.string(), "clip_id of the clip that near_duplicate is the similarity to"),
            _field("nearest_match", pa.string(), "what the signatures say of nearest_clip: copy, partial or null"),
            _field("nearest_by", pa.string(), "the models that were compared, and the embedding's crop"),
        ),
        words=Words("similarity to another clip", high="near-duplicate"),
    ),
    Score(
        "scan",
        "label",
        "",
        "progressive, deinterlaced, detelecined, or interlaced (with visible combing)",
        labels=get_args(Scan),
        words=Words("interlacing", excluded="interlaced"),
    ),
    Score("caption_source", "text", "", "the caption that came with the video, in a list or a sidecar"),
)
SCORES: tuple[Score, ...] = tuple(filter(is_score, _COLUMNS))

FOUND = Score(
    "found", "label", "", "a set of clips in sets/, as `clipmill find --save` writes them", words=Words("set or tag")
)
"""A rule may ask for it as for a score, though it has no column: `found: {in: [dogs]}`."""

BY_HAND = Score("by_hand", "label", "", "clips that a person keeps or drops, whatever the other rules say")
"""Stands among the rules of a decision, and has no column either: `by_hand: {keep: [CLIP_ID], drop: [CLIP_ID]}`."""


def scores_of(clips: pa.Schema) -> tuple[Score, ...]:
    """The built-in scores, then those that only this table's own metadata describe. No code of theirs is imported."""
    found, built_in = list(SCORES), set(CLIPS.names)
    for field in (each for each in clips if each.name not in built_in):
        about: Any = {key.decode(): value.decode() for key, value in (field.metadata or {}).items()}
        if "score" in about:
            kind: Any = "per_frame" if pa.types.is_list(field.type) else "label" if field.type == "string" else "number"
            said = about.get("unit", ""), about.get("doc", ""), about.get("better") or None, about.get("frames", "mean")
            labels, words = tuple(json.loads(about.get("labels", "[]"))), stored_words(about.get("words", "{}"))
            found.append(Score(about["score"], kind, *said, labels, words=words).storing_words())
    return tuple(found)


def _table(fields: list[pa.Field]) -> pa.Schema:
    return pa.schema(fields, metadata={"clipmill_schema": str(VERSION)})


CLIPS: pa.Schema = _table(
    [
        _field("clip_id", pa.string(), "hash of source_id, start_pts, end_pts and clipping mode"),
        _field("source_id", pa.string(), "hash of the source's content, and of its time spans if a list gives any"),
        _field(CONTENT_ID, pa.string(), "hash of the content alone: the same for all time spans of a video"),
        _field("source_uri", pa.string(), "where the source was read from"),
        _field(
            SOURCE_TYPE,
            pa.string(),
            "how the source was made, by its C2PA manifest; null before 0.10",
        ),
        _field("start_pts", pa.int64(), "first frame's pts in the source", "time_base"),
        _field("end_pts", pa.int64(), "pts at which the last frame's display ends, exclusive", "time_base"),
        _field("time_base", pa.float64(), "seconds per pts unit of the source", "s"),
        _field("start_s", pa.float64(), "start in the source, from its first frame", "s"),
        _field("duration_s", pa.float64(), "end_pts - start_pts", "s"),
        _field("start_frame", pa.int64(), "first frame in the source, counted from 0 in presentation order"),
        _field("frames", pa.int32(), "frames in the clip"),
        _field("rate_fps", pa.float32(), "frames / duration", "1/s"),
        _field("width", pa.int32(), "shown width (upright, square pixels)", "px"),
        _field("height", pa.int32(), "shown height (upright, square pixels)", "px"),
        _field("codec", pa.string(), "video codec of the clip"),
        _field(
            "tone_mapping",
            pa.string(),
            "none, or what is converted to BT.709 SDR when the clip is read: hlg, pq (HDR), bt2020 or p3 (wide gamut)",
        ),
        _field(DISPLAY_TRANSFORM, pa.bool_(), "players rotate, flip or stretch the stored clip; null before 0.12"),
        _field("has_audio", pa.bool_(), "the clip has audio"),
        _field("mode", pa.string(), "smart, keyframe or exact"),
        _field("shot", pa.int32(), "shot of the source, counted from 0"),
        _field("copied_s", pa.float64(), "footage copied without re-encoding", "s"),
        _field(SOURCE_BITS, pa.float64(), "mean of the source's video; doubled for H.265, VP9 and AV1", "bit"),
        _field("media_file", pa.string(), "tar under media/ that holds the clip"),
        _field("media_offset", pa.int64(), "first byte of the mp4 in the tar", "B"),
        _field("media_size", pa.int64(), "bytes of the mp4", "B"),
        _field("thumbnail_offset", pa.int64(), "first byte of the JPEG thumbnail in the tar", "B"),
        _field("thumbnail_size", pa.int64(), "bytes of the thumbnail", "B"),
        _field("evidence_offset", pa.int64(), "first byte in the tar of what only the whole video shows", "B"),
        _field("evidence_size", pa.int64(), "bytes of that record; null before 0.13", "B"),
        *(_field(name, pa.float64(), "edge of a manual crop; null in the files", "fraction") for name in MANUAL_CROP),
        _field(CORRECTION, pa.string(), "a corrected clip's frames and stale scores, as JSON; null in the files"),
        _field("gate", pa.string(), "the gate that stopped the clip before the later stages, if any"),
        *[field for each in _COLUMNS for field in all_fields(each)],
        _field("duplicate_of", pa.string(), "clip_id of the highest-ranked clip in its group of near-duplicates"),
    ]
)

SOURCES: pa.Schema = _table(
    [
        _field(
            "source_id",
            pa.string(),
            "hash of the content, and of its time spans if a list gives any; null when it could not be read",
        ),
        _field(CONTENT_ID, pa.string(), "hash of the content alone: the same for all time spans of a video"),
        _field("source_uri", pa.string(), "where it was read from"),
        _field("status", pa.string(), "ok, failed or duplicate"),
        _field("reason", pa.string(), "why it failed, or a note on it"),
        _field("message", pa.string(), "the reason in a sentence"),
        _field("host", pa.string(), "of a failed source, the machine of its last attempt"),
        _field("duplicate_of", pa.string(), "uri of the source with the same content that was curated"),
        _field("size_bytes", pa.int64(), "", "B"),
        _field("input_hash", pa.int64(), "hash of its spans, captions and columns in the inputs; 0 without any"),
        _field("file_version", pa.int64(), "hash of the file's modification times or ETag, where it has any"),
        _field("checksum", pa.int64(), "CRC-32 of the file, which is compared when file_version changes"),
        _field("container", pa.string(), ""),
        _field("codec", pa.string(), ""),
        _field("width", pa.int32(), "shown width", "px"),
        _field("height", pa.int32(), "shown height", "px"),
        _field("rate_fps", pa.float32(), "nominal frame rate", "1/s"),
        _field("frames", pa.int64(), ""),
        _field("duration_s", pa.float64(), "duration of the source, without gaps in its timestamps", "s"),
        _field("clipmill_version", pa.string(), "the version that curated it; null before 0.7"),
        _field("detector", pa.string(), "the shot detector and the hashes of its weights; null before 0.5"),
        _field("hard_cuts", pa.int32(), ""),
        _field("gradual_cuts", pa.int32(), ""),
        *(
            _field(f"cuts_{fps}fps", pa.int32(), f"found by the pass at {fps} fps; null unless the detector is paper")
            for fps in (1, 2, 4)
        ),
        _field("clips", pa.int32(), "candidate clips"),
        _field(MIN_CLIP, pa.float64(), "the lowest clips.min that it was cut with; null before 0.5", "s"),
        _field("kept_s", pa.float64(), "seconds in candidate clips", "s"),
        _field("lost_transition_s", pa.float64(), "in transitions, and in the margins and trims beside them", "s"),
        _field("lost_short_s", pa.float64(), "in shots below the minimum length", "s"),
        _field("lost_keyframe_s", pa.float64(), "between a cut or the video's start and the keyframe used", "s"),
        _field("lost_error_s", pa.float64(), "in clips that could not be written or decoded", "s"),
        _field("probe_s", pa.float64(), "CPU time of fetching and probing", "s"),
        _field("cuts_s", pa.float64(), "CPU time of shot detection", "s"),
        _field("clips_s", pa.float64(), "CPU time of clipping", "s"),
        _field("scores_s", pa.float64(), "CPU time of the stage inspect", "s"),
        _field("flow_s", pa.float64(), "CPU time of learned flow; null where it was off", "s"),
        _field("images_s", pa.float64(), "CPU time of the image models; null where they were off", "s"),
        _field("captions_s", pa.float64(), "CPU time of captions; null where they were off", "s"),
        _field("text_s", pa.float64(), "CPU time of text detection, where it has a stage of its own", "s"),
        _field("speech_s", pa.float64(), "CPU time of speech detection and transcripts; null where they were off", "s"),
        _field("scorers_s", pa.float64(), "CPU time of users' scorers; null without any", "s"),
        _field("by_scorer_s", pa.string(), "the same by scorer, as a JSON object", "s"),
        _field("caption_tokens_in", pa.float64(), "read by models behind the chat API; null without them", "tokens"),
        _field("caption_tokens_out", pa.float64(), "written by models behind the chat API", "tokens"),
    ]
)


# ----------------------------------------------------------------------------------------------------------------------
# Where the CPU time of a scoring stage is recorded in the table of sources.

_CUSTOM = "scorer:"


def clock_of(stage: str) -> str:
    """The name under which a stage reports: a built-in stage has a column, the others share `by_scorer_s`."""
    if stage == INSPECT:
        return "scores_s"
    return f"{stage}_s" if stage in STAGES else _CUSTOM + stage


def add_timings(row: dict[str, Any], spent: Mapping[str, float]) -> None:
    """Add what stages have reported to a source's row."""
    for name, seconds in spent.items():
        if name.startswith(_CUSTOM):
            stage, name, times = name.removeprefix(_CUSTOM), "scorers_s", json.loads(row.get("by_scorer_s") or "{}")
            row["by_scorer_s"] = json.dumps(times | {stage: times.get(stage, 0.0) + seconds}, sort_keys=True)
        row[name] = (row.get(name) or 0.0) + seconds


def custom_timings(sources: pa.Table) -> dict[str, float]:
    """The CPU time of each stage of users' scorers, over all sources."""
    total: Counter[str] = Counter()
    for times in sources["by_scorer_s"].drop_null():
        total.update(json.loads(times.as_py()))
    return dict(total)


# ----------------------------------------------------------------------------------------------------------------------
# Columns of `clips/` beyond `schema.CLIPS`: users' scores and joined columns. Files may differ in them.

_BUILT_IN = frozenset(CLIPS.names)


def merged_schema(schemas: Iterable[pa.Schema]) -> pa.Schema:
    """CLIPS, then the extra columns by name. Of two fields with one name, the later one counts."""
    extra = {name: each.field(name) for each in schemas for name in each.names if name not in _BUILT_IN}
    return pa.schema([*CLIPS, *(extra[name] for name in sorted(extra))], CLIPS.metadata)


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """The rows with exactly these columns. One that the table lacks is null, and so is a score that has since
    changed its type: it counts as never measured. A column of the inputs only ever widens its type."""
    if table.schema.equals(schema, check_metadata=True):
        return table
    there = set(table.column_names)
    for name in there.intersection(schema.names) - _BUILT_IN:
        if table[name].type != schema.field(name).type and MARK not in (schema.field(name).metadata or {}):
            there -= {name, f"{name}_error", f"{name}_model"}
    rows = table.num_rows
    arrays = [_cast(table[each.name], each) if each.name in there else pa.nulls(rows, each.type) for each in schema]
    return pa.table(arrays, schema)


def _cast(values: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    return values.cast(field.type, safe=(values.type, field.type) != (pa.int64(), pa.float64()))

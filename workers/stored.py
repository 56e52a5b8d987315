"""The actors at both ends of the graph when stored clips are scored: one fetches them, one stores their scores."""

import time
from collections.abc import Mapping, Sequence
from typing import Any

import cv2
import pyarrow as pa

from curation.clips.correction import JOB_FINDINGS, stored_parts
from curation.dataset.media import Media
from curation.dataset.segment import write_scored
from curation.dataset.telemetry import span
from curation.source import SourceSettings
from curation.storage.storage import Storage
from curation.stored_clip import StoredClipStage, fill_in
from workers.wire import message, messages, pack, server_note, unpack

_PLACE = ("media_file", "media_offset", "media_size")


class StoredClipActor:
    """Segment messages of rows alone in, the same with the clips' bytes and frames out."""

    def __init__(self, dataset: str, settings: SourceSettings) -> None:
        cv2.setNumThreads(1)
        self._media = Media(Storage(dataset))
        self._stage = StoredClipStage(settings)

    def __call__(self, batch: pa.Table) -> pa.Table:
        """The messages of a block. One whose media cannot be read becomes a `report` that says why."""
        answers = []
        for _, uri, note, clips in messages(batch):
            assert clips is not None
            segment = unpack(note["source_id"], note["index"], clips)
            findings = note.pop(JOB_FINDINGS, {})
            began = time.process_time()
            with span("fetch", uri, clips=len(segment.clips)):
                try:
                    stored = [[self._read(part) for part in stored_parts(clip.row)] for clip in segment.clips]
                except OSError as error:
                    answers.append(message("report", uri, {"reason": f"media_unreadable: {error.strerror or error}"}))
                    continue
                for clip, parts in zip(segment.clips, stored, strict=True):
                    fill_in(clip, parts)
                    frames = note.get("frames_of", {}).get(clip.row["source_id"], note["film_frames"])
                    self._stage.take_up(clip, frames, findings.get(clip.row["clip_id"]))
            note["timings"] = {"scores_s": time.process_time() - began}
            answers.append(message("segment", uri, note, pack(segment)))
        return pa.concat_tables(answers)

    def _read(self, row: Mapping[str, Any]) -> bytes:
        media_file, media_offset, media_size = (row[key] for key in _PLACE)
        data = self._media.read(media_file, media_offset, media_size)
        if len(data) < media_size:
            raise OSError(f"{media_file} ends before byte {media_offset + media_size}")
        return data


class ScoreWriterActor:
    """Stores some columns of each segment as a file of their own, and answers with a receipt.

    The file's metadata say under `timings` what the scores have cost: processor seconds by column of `schema.SOURCES`.
    """

    def __init__(self, dataset: str, columns: Sequence[str]) -> None:
        """`columns`: those that the stages before were asked for."""
        self._storage = Storage(dataset)
        self._columns = ("clip_id", *columns)

    def __call__(self, batch: pa.Table) -> pa.Table:
        """Messages in, as many small messages out; an `abort` where the dataset cannot be written to."""
        answers = []
        for kind, uri, note, clips in messages(batch):
            if clips is None:
                answers.append(message(kind, uri, note))
                continue
            segment = unpack(note["source_id"], note["index"], clips)
            schema = pa.schema(map(segment.schema.field, self._columns))
            rows = pa.Table.from_pylist([clip.row for clip in segment.clips], schema=schema)
            try:
                write_scored(
                    self._storage, uri, rows, [clip.row["source_id"] for clip in segment.clips], note["timings"]
                )
                answers.append(message("receipt", uri, note | {"clips": len(rows)} | server_note(rows.to_pylist())))
            except Exception as error:  # object stores have their own kinds
                said = f"cannot write to {self._storage.root}: {error or type(error).__name__}"
                answers.append(message("abort", uri, {"message": said}))
        return pa.concat_tables(answers)

"""The actors at both ends of the graph when stored clips are scored: one fetches them, one stores their scores."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any

import cv2
import pyarrow as pa

from curation.clips.correction import CORRECTION, JOB_FINDINGS, MANUAL_CROP, WHOLE_FRAME, stored_parts
from curation.clips.delivery import plan_delivery
from curation.clips.evidence import Evidence
from curation.clips.join import joined
from curation.clips.render import render
from curation.dataset.media import Media
from curation.dataset.segment import write_scored
from curation.dataset.telemetry import span
from curation.errors import CannotDecode
from curation.scorers.overlays.overview import evidence_of_clips
from curation.scoring.finished_clip import FinishedClip
from curation.storage.storage import Storage
from workers.scoring import Inspector, ScorerActor
from workers.wire import message, messages, pack, server_note, unpack


class StoredClipActor:
    """Segment messages of rows alone in, the same with the clips' bytes and evidence out."""

    def __init__(self, dataset: str, inspector: Inspector | None = None, of_job: Evidence | None = None) -> None:
        """Open the dataset.

        Args:
            inspector: as for `SourceActor`.
            of_job: what the spec tells of all clips, if crops are to be found. Clips without evidence then get some.
        """
        cv2.setNumThreads(1)
        self._media, self._of_job = Media(Storage(dataset)), of_job
        self._inspect = None if inspector is None else ScorerActor(*inspector)

    def __call__(self, batch: pa.Table) -> pa.Table:
        """The messages of a block. One whose media cannot be read becomes a `report` that says why."""
        answers = []
        for _, uri, note, clips in messages(batch):
            assert clips is not None
            segment, began = unpack(note["source_id"], note["index"], clips), time.process_time()
            with span("fetch", uri, clips=len(segment.clips)):
                try:
                    for clip in segment.clips:
                        self._fetch(clip)
                except OSError as error:
                    answers.append(message("report", uri, {"reason": f"media_unreadable: {error.strerror or error}"}))
                    continue
                findings = note.pop(JOB_FINDINGS)
                if self._of_job is not None:
                    _add_evidence(segment.clips, self._of_job, note["source_frames"], findings)
                for clip in segment.clips:
                    _forget_correction(clip.row)
                if self._inspect is not None:
                    self._inspect.apply(segment.clips)
            note["timings"] = {"scores_s": time.process_time() - began}
            answers.append(message("segment", uri, note, pack(segment)))
        return pa.concat_tables(answers)

    def _fetch(self, clip: FinishedClip) -> None:
        """Give a clip its file. That of a corrected clip has just its delivered frames, which no evidence fits."""
        parts = [self._read(part, "media") for part in stored_parts(clip.row)]
        if not clip.row.get(CORRECTION):
            (clip.data,) = parts
            clip.evidence = self._read(clip.row, "evidence") if clip.row.get("evidence_size") else b""
            return
        try:
            clip.data = render(joined(parts), plan_delivery(clip.row, None))
        except CannotDecode:
            clip.data = b""  # every scorer records that it cannot be decoded

    def _read(self, row: Mapping[str, Any], member: str) -> bytes:
        offset, size = row[f"{member}_offset"], row[f"{member}_size"]
        data = self._media.read(row["media_file"], offset, size)
        if len(data) < size:
            raise OSError(f"{row['media_file']} ends before byte {offset + size}")
        return data


def _add_evidence(
    clips: Sequence[FinishedClip], of_job: Evidence, source_frames: Mapping[str, int], findings: Mapping[str, Any]
) -> None:
    """Give the clips without evidence what those of one video show together. A corrected clip stands alone."""

    def kind(clip: FinishedClip) -> list[Any]:
        return [clip.row[name] for name in ("source_id", "width", "height", CORRECTION)]

    for _, group in groupby((clip for clip in clips if not clip.evidence), kind):
        some = list(group)
        found = evidence_of_clips([clip.data for clip in some], [clip.row["frames"] for clip in some])
        for clip, seen in zip(some, found, strict=True):
            row = clip.row
            if row[CORRECTION]:
                seen = Evidence(candidates=seen.candidates, job_findings=findings.get(row["clip_id"], {}))
            else:
                after = source_frames[row["source_id"]] - row["start_frame"] - row["frames"]
                most = 1 - (row.get("continuity") or 0)  # in the video, the detector also saw the frames around it
                candidates = [(start, end, min(sure, most)) for start, end, sure in seen.candidates or ()]
                seen = replace(seen, after_s=after / row["rate_fps"], candidates=seen.candidates and candidates)
                seen = replace(seen, min_s=of_job.min_s)  # a corrected clip may be as short as a person has made it
            seen = replace(seen, is_cut_already=of_job.is_cut_already)
            clip.evidence = (replace(seen, candidates=None) if of_job.is_cut_already else seen).as_bytes()


def _forget_correction(row: dict[str, Any]) -> None:
    """Scorers know nothing of corrections: the row of a corrected clip describes its new file."""
    if row.get(CORRECTION):
        row[CORRECTION], (row["width"], row["height"]) = None, plan_delivery(row, None).size
        if row[MANUAL_CROP[0]] is not None:
            for prefix in ("manual", "crop", "clean"):
                row |= zip((name.replace("manual", prefix) for name in MANUAL_CROP), WHOLE_FRAME, strict=True)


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

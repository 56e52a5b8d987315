"""The clips that a saved decision keeps, also where the dataset has changed since it was saved."""

from collections.abc import Mapping, Sequence
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa

from pipelines.catalog.decisions.files import DecisionPart, parts_in_sql
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot


def kept_clips(scores: Snapshot, saved: Sequence[DecisionPart]) -> ClipSet:
    """Return the clips that these rows of a decision keep. Raises OSError if the decision is replaced meanwhile.

    Most files of a large decision have the rows of one file of clips, in their order. Only the others are joined by id.
    """
    by_clips_file = {part.clips_file: part for part in saved if part.clips_file}
    found = list(scores.map(_kept_in, by_clips_file, step="reading the decision"))
    paired = {file for file, _ in found if file}
    kept = ClipSet.joined(scores.part_starts, (bits for _, bits in found))
    unpaired = [part for part in saved if part.file not in paired]
    without_rows = {start for start, (file, _) in zip(scores.part_starts, found, strict=False) if not file}
    if not unpaired or not without_rows:
        return kept
    with TemporaryDirectory(prefix="clipmill-") as folder, scores.gathered("ids", _ids, without_rows, step="joining"):
        sql = f"SELECT place FROM ids SEMI JOIN (FROM {parts_in_sql(unpaired, folder)} WHERE keep) USING (clip_id)"
        batches = scores.con.sql(sql).to_arrow_reader()
        return kept | ClipSet.at(scores.clips, (batch["place"].to_numpy() for batch in batches))


def _kept_in(part: PartScores, by_clips_file: Mapping[str, DecisionPart]) -> tuple[str | None, np.ndarray]:
    """Return the decision's file that has exactly this part's clips, if there is one, and the bits that it keeps."""
    saved = by_clips_file.get(part.file.name)

    def read() -> tuple[str | None, np.ndarray]:
        if saved is not None and saved.clips == part.clips:
            rows = saved.read(["clip_id", "keep"])
            if rows["clip_id"].equals(part.stored(["clip_id"])["clip_id"]):
                return saved.file, np.packbits(np.asarray(rows["keep"], bool))
        return None, ClipSet(part.clips).bits

    # A decision's file is named after its content.
    found: tuple[str | None, np.ndarray] = part.results.reused(("kept", saved and saved.file), read)
    return found


def _ids(part: PartScores, starts: set[int]) -> pa.Table:
    rows = np.arange(part.clips if part.start in starts else 0)
    return part.take(rows, ["clip_id"]).append_column("place", pa.array(part.start + rows))

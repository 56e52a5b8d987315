"""An audit: a person's answers about a random sample of a decision's kept clips, and about one of its dropped clips.

The samples are drawn from the saved verdicts, part by part, whatever the queue has shown. They are stored in the
journal, as the field `audit:DECISION` of each drawn clip. An answer changes no verdict, which would bias the result.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.large_columns import ODD, id_numbers
from curation.dataset.video_identity import VIDEO_COLUMNS, video_id
from curation.rules.repairs import limit_of, masks_overlays
from curation.stored_records import parse_record
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import DecisionPart, decision_parts, read_decision, saved_name
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.journal import AUDIT, CORRECTING, Change, Edits
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.transaction import transaction
from pipelines.catalog.verdicts.reasons import DROPPED_BY_HAND, OCCASIONAL
from pipelines.catalog.words.formatting import clip_count
from pipelines.catalog.words.reasons import reason_words

ANSWERS = {
    "kept": ("clean", "logo", "subtitles", "cut", "bad crop", "graphics", "quality", "other"),
    "dropped": ("rightly dropped", "usable"),
}
"""By verdict. The first says that the verdict is right."""
MOST_CLIPS = 2000
_NO_FLAW = [reason for reason in OCCASIONAL if reason != DROPPED_BY_HAND]  # such as a copy, or the budget


class Drawn(NamedTuple):
    """A clip of a sample. `rank` is its place there, and `state` is the decision's when it was drawn."""

    verdict: str
    rank: int
    video: str
    reasons: list[str]
    seed: int
    state: str
    answer: str | None = None


class Audit:
    """The audit of a saved decision as of now. It has no clips until `draw` was called. Raises DatasetError."""

    def __init__(self, edits: Edits, decision: str) -> None:
        self._edits, self._name = edits, saved_name(edits.dataset, decision) or decision
        self._field = AUDIT + self._name

    def sample(self, verdict: str | None = None) -> dict[str, Drawn]:
        """Return the drawn clips with this verdict, by default all, by id and in their order."""
        (values,) = self._edits.refresh().values(self._field)
        where = f"the audit of {self._name} in edits/"
        drawn = sorted((parse_record(Drawn, value, where), clip_id) for clip_id, value in values.items())
        return {clip_id: each for each, clip_id in drawn if verdict in (None, each.verdict)}

    def is_outdated(self) -> bool:
        """Whether a verdict or a correction has changed since the draw."""
        states = {each.state for each in self.sample().values()}
        return bool(states) and states != {self._state()}

    def draw(self, size: int, seed: int | None = None) -> Change | None:
        """Replace both samples. The default seed is a new one, as the last sample's clips may have been corrected."""
        if not 1 <= size <= MOST_CLIPS or (seed or 0) < 0:
            raise DatasetError(f"an audit takes 1 to {MOST_CLIPS} clips, and a seed of 0 or more")
        dataset = self._edits.dataset
        with transaction(dataset):
            before, state = self.sample(), self._state()
            seed = max((each.seed + 1 for each in before.values()), default=0) if seed is None else seed
            parts = over_parts(_first_in, decision_parts(dataset, self._name), size, seed, step="drawing an audit")
            rows = _first(pa.concat_tables(parts), size, seed).to_pylist()
            found = corrected_rows_of(self._edits, [row["clip_id"] for row in rows], VIDEO_COLUMNS)
            videos = {row["clip_id"]: video_id(row) for row in found}
            if not rows or len(videos) < len(rows):
                raise DatasetError(f"decision {self._name} has no clips, or some that are gone; save it again first")
            drawn: dict[str, Drawn | None] = dict.fromkeys(before)
            for rank, row in enumerate(rows):
                verdict = "kept" if row["keep"] else "dropped"
                drawn[row["clip_id"]] = Drawn(verdict, rank, videos[row["clip_id"]], row["reasons"], seed, state)
            return self._save(f"draw an audit of {self._name}", drawn)

    def answer(self, answers: Mapping[str, str]) -> Change | None:
        """Save one of `ANSWERS` for each of these clips."""
        with transaction(self._edits.dataset):
            sample = self.sample()
            if self.is_outdated():
                raise DatasetError(f"decision {self._name} has changed since this sample was drawn; draw a new one")
            for clip_id, answer in answers.items():
                if clip_id not in sample:
                    raise DatasetError(f"clip {clip_id} is not in the audit's sample; load the page again")
                if answer not in (known := ANSWERS[sample[clip_id].verdict]):
                    raise DatasetError(f"{answer!r} is no answer for this clip; there are: {', '.join(known)}")
            return self._save("audit", {key: sample[key]._replace(answer=answer) for key, answer in answers.items()})

    def result(self) -> dict[str, Any] | None:
        """Return the estimates as JSON data, or None without answers.

        A sample counts up to its first clip without an answer, since people pick out the flawed ones first.
        """
        kept, dropped = (list(takewhile(lambda each: each.answer, self.sample(key).values())) for key in ANSWERS)
        if not kept and not dropped:
            return None
        reasons = Counter(reason for each in dropped for reason in each.reasons)
        return {
            "seed": (kept or dropped)[0].seed,
            "outdated": self.is_outdated(),
            "kept": _estimated(kept),
            "flaws": dict(Counter(each.answer for each in kept if not _is_right(each)).most_common()),
            "dropped": _estimated(dropped),
            "filters": {key: _estimated([c for c in dropped if key in c.reasons]) for key, _ in reasons.most_common()},
        }

    def _save(self, action: str, drawn: Mapping[str, Drawn | None]) -> Change | None:
        values = {(self._field, key): json.dumps(each._asdict()) if each else None for key, each in drawn.items()}
        return self._edits.commit(action, lambda: values)

    def _state(self) -> str:
        record = read_decision(self._edits.dataset, self._name)
        corrections = sorted(item for item in self._edits.current().items() if item[0][0].startswith(CORRECTING))
        verdicts = [record.get(key) for key in ("digest", "clips", "repaired")]
        text = json.dumps([verdicts, limit_of(record), masks_overlays(record), corrections], sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest()[:16]


def audit_lines(result: Mapping[str, Any] | None) -> list[str]:
    """Return an `Audit.result` in sentences, for the pages, the report and the dataset card."""
    if result is None:
        return []
    lines = ["The decision has changed since this audit."] if result["outdated"] else []
    if result["kept"]:
        flaws = ", ".join(f"{flaw} {clips}" for flaw, clips in result["flaws"].items()) or "none"
        lines.append(f"Kept clips: {estimate_words(result['kept'], 'clean')}. Flaws: {flaws}.")
    if result["dropped"]:
        lines.append(f"Dropped clips: {estimate_words(result['dropped'], 'rightly dropped')}.")
    for reason, found in result["filters"].items():
        lines.append(f"Dropped as “{reason_words(reason)}” ({reason}): {estimate_words(found, 'right')}.")
    return lines


def estimate_words(found: Mapping[str, Any], what: str) -> str:
    """Return an `Estimate` as in "91 % clean (84 to 96), from 100 clips"."""
    fraction, low, high = (round(100 * found[key]) for key in ("fraction", "low", "high"))
    return f"{fraction} % {what} ({low} to {high}), from {clip_count(found['clips'])}"


def random_order(clip_ids: pa.ChunkedArray, seed: int) -> np.ndarray:
    """Return the indices of these clips in a random order, which depends only on their ids and the seed."""
    numbers = id_numbers(clip_ids)
    for salt in np.random.SeedSequence(seed).generate_state(3, np.uint64):
        numbers = (numbers + salt) * ODD
        numbers ^= numbers >> np.uint64(32)
    return np.argsort(numbers, kind="stable")


def _first_in(part: DecisionPart, size: int, seed: int) -> pa.Table:
    rows = part.read(["clip_id", "keep", "reasons"])
    has_no_flaw = pc.is_in(pc.binary_join(rows["reasons"], ","), pa.array(_NO_FLAW))
    return _first(rows.filter(pc.invert(has_no_flaw)), size, seed)


def _first(rows: pa.Table, size: int, seed: int) -> pa.Table:
    """Return the first kept and the first dropped rows in the random order."""
    order = random_order(rows["clip_id"], seed)
    keeps = np.asarray(rows["keep"], bool)[order]
    return rows.take(np.concatenate([order[keeps][:size], order[~keeps][:size]]))


def _is_right(clip: Drawn) -> bool:
    return clip.answer == ANSWERS[clip.verdict][0]


def _estimated(clips: Sequence[Drawn]) -> dict[str, Any] | None:
    return estimate(list(map(_is_right, clips)), [each.video for each in clips])._asdict() if clips else None


# ----------------------------------------------------------------------------------------------------------------------
# A fraction with its 95 % interval, from a sample in which the clips of one video are similar.
#
# It is the Clopper-Pearson interval at the effective sample size: the number of independent clips that would give the
# variance that is seen between the videos.

_TAIL = 0.025


class Estimate(NamedTuple):
    """The fraction of right verdicts, the ends of its interval, and the size of the sample."""

    fraction: float
    low: float
    high: float
    clips: int
    videos: int


def estimate(is_right: Sequence[bool], videos: Sequence[str]) -> Estimate:
    """Return the estimate from at least one answer, each with its clip's video."""
    from scipy.special import betaincinv  # slow to import, and most reports have no audit

    clips, fraction = len(is_right), float(np.mean(is_right))
    residuals = np.bincount(np.unique(videos, return_inverse=True)[1], np.asarray(is_right) - fraction)
    count, effective = len(residuals), float(clips)
    if count > 1 and residuals.any():
        variance = count / (count - 1) * (residuals**2).sum() / clips**2
        effective = min(effective, fraction * (1 - fraction) / variance)
    right, wrong = effective * fraction, effective * (1 - fraction)
    low = betaincinv(right, wrong + 1, _TAIL) if right else 0.0
    high = betaincinv(right + 1, wrong, 1 - _TAIL) if wrong else 1.0
    return Estimate(fraction, float(low), float(high), clips, count)

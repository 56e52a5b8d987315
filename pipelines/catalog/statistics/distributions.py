"""What each score looks like, before and after a decision: quantiles, histograms, and how scores go together."""

import math
import operator
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from curation.dataset import schema
from curation.rules.columns import BUILT_IN, WITHOUT_COLUMN
from pipelines.catalog.scores.clip_set import ClipSet, Spaced
from pipelines.catalog.scores.part_scores import PartScores, digest_of, reusable, score_of
from pipelines.catalog.scores.ranks import CountedRanks
from pipelines.catalog.scores.score_columns import high_column, low_column, over_blocks
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import Bound, judged_score, read_for
from pipelines.catalog.verdicts.outcome import judge

QUANTILES = (0.0, 0.01, 0.05, 0.1, 0.125, 0.25, 0.5, 0.75, 0.875, 0.9, 0.95, 0.99, 1.0)
TOP = 0.995  # the quantile at which a histogram's axis ends
BINS = 48
FEW, FAR = 200, 10  # see `histogram`
ROUNDED_FROM = 500_000  # clips, well below a large dataset; see `histogram`
_PAST_THRESHOLD = 0.05  # of an axis
_AXIS_STEPS = 16  # at least so many between the ends of a rounded axis
CORRELATED = 200_000  # clips that correlations are worked out on; evenly spaced ones where there are more


def _bound(bounds: Sequence[Bound], name: str) -> Bound | None:
    return next((bound for bound in bounds if bound.rule.score == name), None)


def described_scores(scores: Snapshot, bounds: Sequence[Bound], more: Sequence[str] = ()) -> list[schema.Score]:
    """What statistics and pages describe: every score, and the plain columns that have a rule or are in `more`."""
    names = dict.fromkeys([*(score.name for score in scores.known), *(bound.rule.score for bound in bounds), *more])
    read_for(scores, list(names), any(bound.crop for bound in bounds))
    return [scores.score(name) for name in names if name not in WITHOUT_COLUMN]


def shown_column(score: schema.Score, bound: Bound | None) -> str:
    """The numeric column of `scores` that stands for a score: the one its rule compares, else the mean over frames."""
    if score.kind != "per_frame":
        return score.name
    if bound is None:
        return low_column(score, "mean")
    return high_column(score, bound.rule.frames) if bound.high is not None else low_column(score, bound.rule.frames)


def score_summaries(
    scores: Snapshot,
    described: Sequence[schema.Score],
    bounds: Sequence[Bound],
    kept: ClipSet,
    *,
    fixed_axis: bool = False,
    past_outliers: bool = False,
) -> dict[str, dict[str, Any]]:
    """By name, how many clips have each score, its errors and models, and its distribution before and after.

    `fixed_axis`: a histogram's axis follows from the values alone, so that it stays while a bound moves.
    `past_outliers`: a fixed axis reaches a little past a threshold that lies among the outliers of its last bin.
    """
    judged = {each.name: judged_score(scores, each.name, any(bound.crop for bound in bounds)) for each in described}
    found = {name: _provenance(scores, score) for name, score in judged.items()}
    shown = {name: shown_column(score, _bound(bounds, name)) for name, score in judged.items() if found[name]["scored"]}
    numeric = {name: column for name, column in shown.items() if judged[name].kind != "label"}
    scores.find_ranks((each, _rank(scores.ranked(each), q)) for each in numeric.values() for q in (*QUANTILES, TOP))
    axes = []
    for name, column in shown.items():
        if name not in numeric:
            axes.append(_Axis(column, len(scores.labels[column]) + 1))
        elif fixed_axis:
            axes.append(_fixed_axis(scores, column, _bound(bounds, name) if past_outliers else None))
        else:
            axes.append(_axis(scores, column, _bound(bounds, name)))
    for name, axis, counts in zip(shown, axes, _counts(scores, kept, axes), strict=True):
        if name in numeric:
            found[name] |= {"shown": axis.column, "quantiles": quantiles(scores.ranked(axis.column))}
            found[name]["histogram"] = _histogram(axis, counts)
        else:
            found[name]["labels"] = _labels(scores.labels[axis.column], counts)
    return found


def slider_summaries(scores: Snapshot, bounds: Sequence[Bound], more: Sequence[str] = ()) -> dict[str, dict[str, Any]]:
    """Return the `score_summaries` of all `described_scores`, on axes that stay while a threshold is dragged."""
    described, kept = described_scores(scores, bounds, more), judge(scores, bounds).kept
    return score_summaries(scores, described, bounds, kept, fixed_axis=True, past_outliers=True)


def _provenance(scores: Snapshot, score: schema.Score) -> dict[str, Any]:
    measured = scores.measured[score.name]
    told = scores.provenance(score)
    return {
        "kind": score.kind,
        "unit": score.unit,
        "doc": score.doc,
        "scored": measured.scored,
        "failed": measured.failed,
        "not_measured": measured.not_measured,
        "models": dict(sorted(told.models.items(), key=lambda item: (-item[1], item[0]))),
        "errors": [
            {"reason": reason, "clips": count, "example": told.examples[reason]}
            for reason, count in sorted(told.errors.items(), key=lambda item: (-item[1], item[0]))
        ],
    }


def _rank(values: CountedRanks, share: float) -> int:
    return int(share * (values.count - 1))


def quantiles(values: CountedRanks) -> dict[str, float]:
    """Exact quantiles: the value at position floor(q (n - 1)), so a value that occurs."""
    return {f"{q:g}": float(str(values.kind(values.at(_rank(values, q))))) for q in QUANTILES}


class _Axis(NamedTuple):
    """How a column is counted: by its codes, or in BINS equal bins over a span and one for missing values."""

    column: str
    bins: int
    span: tuple[float, float] | None = None

    def bin_of(self, values: np.ndarray) -> np.ndarray:
        if self.span is None:
            return values.astype(np.intp)
        low, high = self.span
        found = (values - np.float64(low)) / ((high - low) / BINS)
        np.maximum(found, 0, out=found)
        np.minimum(found, BINS - 1, out=found)
        found[np.isnan(found)] = BINS
        return np.asarray(found.astype(np.intp))


class _Counts(NamedTuple):
    """Per bin, int64 (bins,), and the values above the span."""

    clips: np.ndarray
    us: np.ndarray
    kept: np.ndarray
    kept_us: np.ndarray
    beyond: int


def _counts(scores: Snapshot, kept: ClipSet, axes: list[_Axis]) -> list[_Counts]:
    totals: list[list[Any]] = [[0] * len(_Counts._fields) for _ in axes]
    columns = [axis.column for axis in axes]
    for counted in scores.map(_count_part, kept, axes, step="counting histograms", columns=columns):
        totals = [list(map(operator.add, total, some)) for total, some in zip(totals, counted, strict=True)]
    return [_Counts._make(each) for each in totals]


def _count_part(part: PartScores, kept: ClipSet, axes: list[_Axis]) -> list[_Counts]:
    def count(missing: list[int]) -> list[_Counts]:
        new = [axes[number] for number in missing]
        part.read_ahead(score_of(part.by_name, axis.column) for axis in new)
        return [_count_axis(part, kept.where, axis) for axis in new]

    keys = [digest_of(axis, part.labels.get(axis.column)) for axis in axes]
    return part.results.each(("histograms", kept), keys, count)


def _count_axis(part: PartScores, keeps: np.ndarray, axis: _Axis) -> _Counts:
    values, bins = part.column(axis.column), axis.bins

    def count(block: slice) -> tuple[np.ndarray, np.ndarray, int]:
        both = axis.bin_of(values[block])
        both += np.where(keeps[block], bins, 0)
        above = int(np.count_nonzero(values[block] > axis.span[1])) if axis.span else 0
        return np.bincount(both, minlength=2 * bins), np.bincount(both, part.durations_us[block], 2 * bins), above

    clips, us, beyond = np.zeros(2 * bins, np.int64), np.zeros(2 * bins), 0
    for some, took, above in over_blocks(part.clips, count):
        clips += some
        us += took
        beyond += above
    (dropped, kept), (dropped_us, kept_us) = clips.reshape(2, bins), us.astype(np.int64).reshape(2, bins)
    return _Counts(dropped + kept, dropped_us + kept_us, kept, kept_us, beyond)


def _labels(names: Sequence[str], counts: _Counts) -> dict[str, Any]:
    return {
        name: {
            "clips": int(counts.clips[code]),
            "seconds": int(counts.us[code]) / 1e6,
            "kept": {"clips": int(counts.kept[code]), "seconds": int(counts.kept_us[code]) / 1e6},
        }
        for code, name in enumerate(names, start=1)
    }


def _axis(scores: Snapshot, column: str, bound: Bound | None) -> _Axis:
    """Return BINS equal bins from the smallest value to the 99.5th percentile, stretched to contain the bounds.

    The last bin also holds whatever lies above it: `beyond` says how many clips those are. Of fewer than FEW clips one
    is half a percent already: there the axis ends at the highest value, unless that lies FAR times as far out. From
    ROUNDED_FROM clips on, the ends are rounded outwards, so that new clips seldom move them and counts can be reused.
    The axis of a concept, or of a user's other probability, runs from 0 to 1.
    """
    values = scores.ranked(column)
    low, high, highest = (values.at(_rank(values, share)) for share in (0.0, TOP, 1.0))
    if scores.clips < FEW and highest - low <= FAR * (high - low):
        high = highest
    is_added = column in scores.by_name and column not in BUILT_IN
    if is_added and scores.by_name[column].unit == "probability":  # a rare concept lies in the tail
        low, high = 0.0, 1.0
    if thresholds := _thresholds(bound):
        low, last = min(low, *thresholds), max(thresholds)
        if high <= last and high < highest:  # else the outliers could be drawn on the wrong side of it
            last += _PAST_THRESHOLD * (last - low)
        high = max(high, last)
    if low >= 0 and low < 0.25 * high:
        low = 0.0
    if not high > low:
        high = low + (abs(low) * 0.01 or 1.0)
    if scores.clips >= ROUNDED_FROM:
        step = 2.0 ** math.floor(math.log2((high - low) / _AXIS_STEPS))
        low, high = math.floor(low / step) * step, math.ceil(high / step) * step
    return _Axis(column, BINS + 1, (low, high))


def _fixed_axis(scores: Snapshot, column: str, bound: Bound | None) -> _Axis:
    axis, values = _axis(scores, column, None), scores.ranked(column)
    if bound is None or axis.span is None:
        return axis
    high, threshold = axis.span[1], max(_thresholds(bound), default=-np.inf)
    if values.at(values.count - 1) <= high or not high < threshold < np.inf:
        return axis
    return _axis(scores, column, replace(bound, low=None, high=threshold))


def _thresholds(bound: Bound | None) -> list[float]:
    return [] if bound is None else [float(each) for each in (bound.low, bound.high) if each is not None]


def _histogram(axis: _Axis, counts: _Counts) -> dict[str, Any]:
    return dict(zip(("low", "high"), axis.span or (), strict=True)) | {
        "clips": counts.clips[:BINS].tolist(),
        "kept": counts.kept[:BINS].tolist(),
        "seconds": (counts.us[:BINS] / 1e6).tolist(),
        "kept_seconds": (counts.kept_us[:BINS] / 1e6).tolist(),
        "beyond": counts.beyond,
    }


def correlations(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, Any]:
    """Pearson correlation of every two numeric scores, over the clips that have both; null where it is undefined.

    Of more than CORRELATED clips, `read` evenly spaced ones are looked at: the error is below 0.005.
    """
    columns = {
        score.name: shown_column(score, _bound(bounds, score.name))
        for score in described_scores(scores, bounds)
        if score.kind != "label" and scores.measured[score.name].scored > 1
    }
    return scores.once(("correlations", *columns.values()), lambda: _correlations(scores, columns))  # type: ignore[no-any-return]


@reusable
def _sampled(part: PartScores, sample: Spaced, columns: list[str]) -> pa.Table:
    return pa.table({column: part.column(column)[sample.first :: sample.stride] for column in columns})


def _correlations(scores: Snapshot, columns: dict[str, str]) -> dict[str, Any]:
    sample, names = Spaced.up_to(CORRELATED, scores.clips), list(columns.values())
    table = pa.concat_tables(scores.map(_sampled, sample, names, step="sampling scores", columns=names))
    values = np.stack([table[name].to_numpy() for name in names] or [np.empty(0)])
    there = (~np.isnan(values)).astype(np.float64)
    n = there @ there.T  # clips that have both
    with np.errstate(invalid="ignore", divide="ignore"):
        centre = np.nan_to_num(np.nansum(values, axis=1, dtype=np.float64) / there.sum(1))
        x = np.nan_to_num(values.astype(np.float64) - centre[:, None])
        mean = (x @ there.T) / n  # [i, j]: of score i, over the clips that have j too
        variance = (x**2 @ there.T) / n - mean**2
        pearson = ((x @ x.T) / n - mean * mean.T) / np.sqrt(variance * variance.T)
    # What is left of a constant's variance is rounding: no correlation is defined.
    varies = variance > 1e-18 * centre[:, None] ** 2
    known = (n > 1) & varies & varies.T & np.isfinite(pearson)
    matrix: list[list[float | None]] = [
        [
            1.0 if i == j else round(float(np.clip(pearson[i, j], -1, 1)), 6) if known[i, j] else None
            for j in range(len(columns))
        ]
        for i in range(len(columns))
    ]
    return {"scores": list(columns), "pearson": matrix, "read": values.shape[-1]}

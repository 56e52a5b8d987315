"""What is known of a score before any rule: how many clips have it, its labels, and a uniform sample of its values."""

import zlib
from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np

from curation.dataset.schema import Score
from curation.rules.columns import OTHER, Column
from pipelines.catalog.scores.part_scores import PartScores, digest_of
from pipelines.catalog.scores.ranks import DigitCounts, first_digits
from pipelines.catalog.scores.score_columns import Provenance, columns_of, is_absent, recoded


def group_of(score: Score) -> str:
    """Return the name of the surveys that are stored together.

    Plain columns are asked for one by one, which must not rewrite the large entry of all scores each time.
    """
    return "column survey" if isinstance(score, Column) else "survey"


def survey_part(part: PartScores, group: str, names: Sequence[str], stride: int | None) -> list[dict[str, Any]]:
    """Return what `Survey.add` takes, for each of these scores. `stride` is that of the sample, if there is one."""
    scores = [part.by_name[name] for name in names]

    def compute(missing: list[int]) -> list[dict[str, Any]]:
        part.read_ahead([scores[number] for number in missing], models=True)
        rows = None if stride is None else sample_rows(part, stride)
        return [_survey(part, scores[number], rows) for number in missing]

    keys = [digest_of(name, part.frequent_labels(name)) for name in names]
    return part.results.each((group, stride), keys, compute, is_lasting=True)


def sample_rows(part: PartScores, stride: int) -> np.ndarray:
    """Return one random row of every `stride`. Each clip has the same chance, however long its part is."""
    random = np.random.default_rng(zlib.crc32(part.durations_us.tobytes()))  # the same draw for every column
    firsts = np.arange(0, part.clips, stride)
    rows = firsts + random.integers(stride, size=len(firsts))
    return rows[rows < part.clips]


def _survey(part: PartScores, score: Score, rows: np.ndarray | None) -> dict[str, Any]:
    provenance = part.provenance_of(score)
    values = {column: part.column(column) for column in columns_of(score)}
    is_unscored = is_absent(values[columns_of(score)[0]]) & (part.gate_codes == 0)
    is_ranked = provenance.scored and score.kind != "label"
    return {
        "provenance": _as_data(provenance),
        "unscored": int(np.count_nonzero(is_unscored)),
        "labels": part.labels.get(score.name, []),
        "digits": {column: first_digits(each) for column, each in values.items()} if is_ranked else {},
        "sample": {} if rows is None else {column: each[rows] for column, each in values.items()},
    }


def _as_data(provenance: Provenance) -> dict[str, Any]:
    return vars(provenance) | {"models": dict(provenance.models), "errors": dict(provenance.errors)}


class Survey:
    """One score, added up over the parts."""

    def __init__(self, score: Score) -> None:
        self._score = score
        self._labels = set[str]()
        self._samples: list[tuple[list[str], dict[str, np.ndarray]]] = []
        self.provenance = Provenance()
        self.unscored = 0
        self.digits = {column: DigitCounts() for column in columns_of(score)}

    def add(self, found: dict[str, Any]) -> None:
        """Add the next part's result of `survey_part`."""
        counters = {key: Counter(found["provenance"][key]) for key in ("models", "errors")}
        self.provenance.add(Provenance(**found["provenance"] | counters))
        self.unscored += found["unscored"]
        self._labels.update(found["labels"])
        for column, digits in found["digits"].items():
            self.digits[column].add(*digits)
        if found["sample"]:
            self._samples.append((found["labels"], found["sample"]))

    def as_one_part(self) -> dict[str, Any]:
        """Return the sum in the form that `add` takes."""
        return {
            "provenance": _as_data(self.provenance),
            "unscored": self.unscored,
            "labels": self.labels(),
            "digits": {column: digits.sums() for column, digits in self.digits.items() if digits.total},
            "sample": self.sample(),
        }

    def labels(self) -> list[str]:
        """Return what the codes of every part stand for, from 1 on."""
        if isinstance(self._score, Column) and OTHER in self._labels:
            return [*sorted(self._labels - {OTHER}), OTHER]
        return sorted(self._labels)

    def sample(self) -> dict[str, np.ndarray]:
        """Return the sampled values of each of the score's columns. Without a sample, there are no columns."""
        labels, pieces = self.labels(), dict[str, list[np.ndarray]]()
        for own_labels, sampled in self._samples:
            for column, values in sampled.items():
                if self._score.kind == "label":
                    values = recoded(values.astype(np.uint32), own_labels, labels)
                pieces.setdefault(column, []).append(values)
        return {column: np.concatenate(some) for column, some in pieces.items()}

"""The decision rule of the comparison on real videos finds a planted effect, and nothing without one."""

from typing import Any

import numpy as np
import pytest

from tests.benchmarks.studies.ablation_results import compare, verdicts
from tests.benchmarks.studies.ablation_sets import SETS

SEEDS, SAMPLES = 3, 96
NOTHING = "no difference is shown."


def videos(draws: np.random.Generator, cuts: float) -> list[dict[str, Any]]:
    plain = {"bars": False, "dark_borders": False}
    return [
        plain | {"motion": draws.lognormal(-1), "jump": draws.lognormal(2), "cuts": draws.random() < cuts}
        for _ in range(SAMPLES)
    ]


def said(draws: np.random.Generator, cuts: tuple[float, float, float]) -> list[str]:
    runs = {
        name: [{"continued": videos(draws, fraction), "free": videos(draws, 0), "loss": 0.2} for _ in range(SEEDS)]
        for name, fraction in zip(SETS, cuts, strict=True)
    }
    return verdicts(compare(runs, [videos(draws, 0) for _ in range(SEEDS)]))


def test_planted_cuts_are_found_in_the_right_direction() -> None:
    assert said(np.random.default_rng(0), (0.5, 0.02, 0.5)) == [
        "shots against pieces: better by cuts.",
        f"curated against pieces: {NOTHING}",
        "curated against shots: worse by cuts.",
    ]


@pytest.mark.long
def test_equal_sets_seldom_differ() -> None:
    draws = np.random.default_rng(0)
    studies = [said(draws, (0.2, 0.2, 0.2)) for _ in range(100)]
    assert sum(all(sentence.endswith(NOTHING) for sentence in study) for study in studies) >= 92

"""What a study concludes from its metrics, and results.json."""

import json
import math
from types import SimpleNamespace

import numpy as np
import pytest

from pipelines.ablation import page, study

pytestmark = pytest.mark.quick


def test_the_score_of_a_trial_that_diverged_is_null(tmp_path):
    score, comparison = next(iter(study.SCORES)), study.Comparison("c", False, {"a": "a", "b": "b"}, {})
    for subset, values in {"a": [1.0, 2.0], "b": [1.0, math.nan]}.items():
        for seed, value in enumerate(values):
            (tmp_path / f"{subset}-{seed}").mkdir()
            (tmp_path / f"{subset}-{seed}/result.json").write_text(json.dumps({score: value}))
    finished = SimpleNamespace(folder=tmp_path, comparisons=[comparison], asked=SimpleNamespace(seeds=2), load=None)
    finished.trials, finished.trial = list, lambda _, subset, seed: tmp_path / f"{subset}-{seed}"
    study.run(finished, None, 1, lambda _: None)
    (said,) = json.loads((tmp_path / "results.json").read_text())
    assert (said["scores"][score]["b"], said["verdict"]["margin"], said["best"]) == ([1.0, None], None, None)


CLIPS = 64
SUBSETS = ("all", "12.5", "25", "50")


def outcome_of(random, **gains):
    """Of trials with realistic noise in every metric; `gains` is added to the scores of the two strictest subsets."""
    drawn = {name: random.binomial(CLIPS, 0.4, (4, 3)) / CLIPS for name in study.FRACTIONS}
    drawn |= {name: random.normal(2, 0.05, (4, 3)) for name in ("motion_distance", "frame_distance", "psnr_db")}
    for name, gain in gains.items():
        drawn[name][2:] = np.maximum(0, drawn[name][2:] + gain)
    scores = {name: dict(zip(SUBSETS, drawn[name].tolist(), strict=True)) for name in study.SCORES if name in drawn}
    return study._judged(study.Comparison("motion", True, dict.fromkeys(SUBSETS, ""), {}, held_out=CLIPS), scores, {})


@pytest.mark.parametrize("metric", ["motion_distance", "static", "cuts", "bars", "frame_distance"])
def test_each_metric_can_recommend(metric):
    found = outcome_of(np.random.default_rng(0), **{metric: -1})
    assert found.by == metric
    assert found.best in ("25", "50")


def test_psnr_alone_recommends_nothing():
    found = outcome_of(np.random.default_rng(0), psnr_db=5)
    assert found.verdicts["psnr_db"].beyond(2) == 1
    assert found.best is None
    assert page.sentence(found, 3).startswith("Within the noise")
    older = study._judged(found.comparison, {"psnr_db": found.scores["psnr_db"]}, {})
    assert older.best is None
    assert "only PSNR" in page.sentence(older, 3)


def test_a_subset_that_another_metric_finds_worse_is_not_recommended():
    found = outcome_of(np.random.default_rng(0), frame_distance=-1, static=0.6)
    assert found.best is None
    assert "Worse: without the worst 25 % (fraction of static videos)" in page.sentence(found, 3)


def test_a_random_filter_is_seldom_recommended_by_any_of_the_metrics():
    random = np.random.default_rng(0)
    assert np.mean([outcome_of(random).best is not None for _ in range(400)]) <= 0.05


def test_one_video_is_no_difference_even_if_all_seeds_agree():
    scores = {"cuts": {"all": [1 / CLIPS] * 3, "50": [0.0] * 3}}
    comparison = study.Comparison("motion", True, {"all": "", "50": ""}, {}, held_out=CLIPS)
    assert study._judged(comparison, scores, {}).best is None

"""results.json is JSON that strict parsers read."""

import json
import math
from types import SimpleNamespace

from pipelines.ablation import study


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

"""A study of three models."""

from pathlib import Path

import pytest

from model.evaluation.study import Study
from model.evaluation.study_make import make_study
from tests.model.training.training_shards import encode, moving_square


@pytest.fixture(scope="module")
def samples(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Three models' videos `a`, `b`, and of two of them `c`."""
    root, places = tmp_path_factory.mktemp("samples"), {}
    for k, (model, names) in enumerate({"ours": "abc", "theirs": "abc", "third": "ab"}.items()):
        (root / model).mkdir()
        for n, name in enumerate(names):
            (root / model / f"{name}.mp4").write_bytes(encode(moving_square(10 * k + n, 8, 64, 96)))
        places[model] = str(root / model)
    return places


@pytest.fixture
def study(samples: dict[str, str], tmp_path: Path) -> Study:
    (tmp_path / "prompts.csv").write_text('name,prompt\na,a red square\nb,"a, <b>bold</b> one"\nc,c\n')
    return make_study(samples, tmp_path / "study", prompts=tmp_path / "prompts.csv")

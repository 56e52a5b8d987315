"""What a page offers in place of a command, and what two pages must count alike."""

import pickle
from collections import Counter
from pathlib import Path
from unittest.mock import Mock, call

import pytest

from curation.advice import split_advice
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.statistics.flawed_captions import unrepaired_warning
from pipelines.catalog.verdicts.stale import stale_words
from pipelines.dashboard.browse.scoring import enqueue
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import read_view
from pipelines.dashboard.statistics.statistics_page import _overview, read_statistics
from pipelines.spec.changes import Scoring
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset


def test_only_advice_that_a_page_can_follow_is_replaced() -> None:
    (stale,) = stale_words(1, Counter(text_area=1), "/my data/out", "default")
    assert stale.endswith("update them with `clipmill score '/my data/out' --decision default`")
    words, remedy = split_advice(pickle.loads(pickle.dumps(DatasetError(stale))))
    assert ("text_area" in stale, "text_area" in words, remedy) == (True, False, "rescore")
    assert split_advice(*unrepaired_warning(2, "out", "default"))[1] == "recaption"
    (other,) = stale_words(1, Counter(own=1), "out", "default")
    assert split_advice(other) == (words, None)


def test_the_service_is_asked_for_what_the_command_would_do(tmp_path: Path) -> None:
    dataset = Dataset(make_dataset(tmp_path / "out", clips=1, media=False))
    queue = Mock()
    for action in ("rescore", "score", "complete", "short", "caption"):
        enqueue(queue, "out", dataset, "mine", action)
    assert queue.mock_calls[:-1] == [
        call.score("out", Scoring((), "mine")),
        call.score("out", Scoring((), "mine", "corrected")),
        call.score("out", Scoring()),
        call.lower_minimum("out", 1.0),
    ]
    captions = queue.score.call_args.args[1]
    assert (captions.decision, captions.changes[0].startswith("models.roles.caption_")) == ("mine", True)
    with pytest.raises(DatasetError, match="save these rules"):
        enqueue(queue, "out", dataset, None, "caption")


def test_a_rule_on_a_label_that_no_clip_has_counts_as_dropping_nothing(tmp_path: Path) -> None:
    root = make_dataset(tmp_path / "out", clips=3, media=False)
    rules = {"codec": {"not_in": ["av1"]}, "height": {"min": 1}}
    decide(str(root), rules, "default")
    data = OpenDataset("out", Dataset(root))
    view = read_view(data, {})
    assert "2 filters drop nothing" in _overview(data, read_statistics(data, view), view, "/d/out")

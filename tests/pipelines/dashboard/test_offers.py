"""What a page offers in place of a command, and what two pages must count alike."""

from collections import Counter
from pathlib import Path

import pytest

from curation.decisions.flawed_captions import unrepaired_warning
from curation.decisions.stale import stale_words
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import decide
from pipelines.dashboard._scoring import for_queue, without_advice
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.statistics_page import _overview, read_statistics
from pipelines.dashboard.view import read_view
from pipelines.spec.changes import Scoring
from tests.synthetic import make_dataset


def test_only_advice_that_a_page_can_follow_is_replaced() -> None:
    (stale,) = stale_words(1, Counter(text_area=1), "/my data/out", "default")
    words, action = without_advice(stale)
    assert (words.endswith("(text_area)"), action) == (True, "rescore")
    for other in (*stale_words(1, Counter(own=1), "out", "default"), *unrepaired_warning(2, "out", "default")):
        assert without_advice(other) == (other, None)


def test_the_service_is_asked_for_what_the_command_would_do(tmp_path: Path) -> None:
    dataset = Dataset(make_dataset(tmp_path / "out", clips=1, media=False))
    assert for_queue(dataset, "mine", "rescore") == Scoring((), "mine")
    captions = for_queue(dataset, "mine", "caption")
    assert (captions.decision, captions.changes[0].startswith("models.roles.caption_")) == ("mine", True)
    with pytest.raises(DatasetError, match="save these rules"):
        for_queue(dataset, None, "caption")
    with pytest.raises(DatasetError, match="cannot add short shots"):
        for_queue(dataset, "mine", "short")


def test_a_rule_on_a_label_that_no_clip_has_counts_as_dropping_nothing(tmp_path: Path) -> None:
    root = make_dataset(tmp_path / "out", clips=3, media=False)
    rules = {"codec": {"not_in": ["av1"]}, "height": {"min": 1}}
    decide(str(root), rules, "default")
    data = OpenDataset("out", Dataset(root))
    view = read_view(data, {})
    assert "2 filters drop nothing" in _overview(data, read_statistics(data, view), view, "/d/out")

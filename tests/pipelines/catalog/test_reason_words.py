"""Reasons read as plain words."""

import pyarrow as pa
import pytest

import clipmill
from curation.dataset import schema
from pipelines.catalog.words.reasons import menu_words, no_clip_words, reason_words, reasons_words


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("graphics above", "title card"),
        ("graphics below", "flat graphics too low"),
        ("my_score above", "my score too high"),
        ("camera label", "excluded by camera motion"),
        ("true_fps unscored", "true frame rate not scored"),
        ("gate:black", "stopped by the gate on black frames"),
        ("dropped by hand", "dropped by hand"),
    ],
)
def test_every_kind_of_reason_has_words(reason: str, words: str) -> None:
    assert reason_words(reason) == words


def test_reasons_that_read_the_same_are_said_once_and_told_apart_in_a_menu() -> None:
    reasons = ["title_card above", "graphics above", "sharpness below"]
    assert reasons_words(reasons) == "title card, blurry"
    assert reasons_words(["inset unscored", "shake above", "black unscored"]) == "shaky camera, 2 scores missing"
    assert list(menu_words(reasons).values()) == ["title card, by title_card", "title card, by graphics", "blurry"]


def test_a_video_without_a_clip_says_why() -> None:
    row = {"source_uri": "/a.mp4", "reason": None, "message": None, "duplicate_of": None}
    assert no_clip_words(row | {"message": "/a.mp4: the file is empty"}) == "the file is empty"
    assert no_clip_words(row | {"duplicate_of": "/x/b.mp4"}) == "same content as b.mp4"


def test_every_built_in_score_declares_its_title_and_its_bad_side() -> None:
    for score in schema.SCORES:
        assert score.words.title, score.name
        assert {"high": score.words.low, "low": score.words.high, None: True}[score.better], score.name


def test_a_users_score_brings_its_words_with_the_dataset() -> None:
    @clipmill.scorer(words=clipmill.Words("detail", low="too flat"))
    def edges(frames):
        return 0.0

    known = schema.scores_of(pa.schema(edges.columns[0].storing_words().fields()))
    assert reasons_words(["edges below", "edges above"], known) == "too flat, detail too high"

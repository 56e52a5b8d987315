"""Reasons read as plain words."""

import pyarrow as pa
import pytest

import clipmill
from curation.dataset import schema
from curation.rules.columns import BUILT_IN
from pipelines.catalog.words.reasons import no_clip_words, reason_words, reasons_words

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("graphics above", "flat graphics"),
        ("motion.flow below", "too little motion (motion.flow)"),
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


def test_the_reasons_of_a_clip_are_one_line() -> None:
    assert reasons_words(["crop_loss above", "title_card above"]) == "title card, crop removes too much"
    assert reasons_words(["inset unscored", "shake above", "black unscored"]) == "shaky camera, 2 scores missing"


def test_no_two_reasons_read_the_same() -> None:
    known = [schema.Score("focus", words=clipmill.Words(low="blurry"))]
    sides = ("below", "above", "label", "unscored")
    words = [reason_words(f"{name} {side}", known) for name in (*BUILT_IN, "focus") for side in sides]
    assert [each for each in set(words) if words.count(each) > 1] == []
    assert reason_words("focus below", known) == "blurry (focus)"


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

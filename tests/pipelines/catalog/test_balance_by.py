"""`balance` by the values of a column."""

import numpy as np
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.synthetic import make_dataset

SIZES = {"talk": 600, "cars": 200, "it's rare": 80, None: 20}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    rng = np.random.default_rng(0)
    labels = rng.permutation([label for label, size in SIZES.items() for _ in range(size)])

    def label(i, row):
        row |= {"caption_short": labels[i], "sharpness": float(rng.uniform(2, 9))}

    return make_dataset(tmp_path_factory.mktemp("by") / "out", clips=len(labels), sources=30, change=label)


def drawn(root, others=None, **rule):
    return clipmill.open(root).filter({"balance": {"by": "caption_short", **rule}, **(others or {})}).to_pandas()


@pytest.mark.parametrize(
    ("rule", "sizes"),
    [
        pytest.param({}, [80, 80, 80], marks=pytest.mark.long),
        ({"budget": 90}, [30, 30, 30]),
        ({"budget": 400}, [160, 160, 80]),  # the others fill what a value lacks
        ({"fractions": {"talk": "60%"}}, [240, 80, 80]),
        ({"fractions": {"talk": "75%", "cars": "25%"}}, [600, 200, 0]),
        ({"fractions": {"it's rare": "10%", "talk": "0%"}, "budget": 100}, [0, 90, 10]),
    ],
)
def test_values_get_their_fractions_best_clips_first(root, rule, sizes):
    kept, everything = drawn(root, **rule), clipmill.open(root).to_pandas()
    assert len(kept) == sum(sizes)
    for label, size in zip(SIZES, sizes, strict=False):
        best = everything[everything.caption_short == label].nlargest(size, "sharpness")
        assert set(kept[kept.caption_short == label].clip_id) == set(best.clip_id)


def test_with_a_budget_in_time_the_fractions_are_of_the_time(root):
    kept = drawn(root, budget="10 min", fractions={"talk": "50%", "cars": "30%"}, per_source=20)
    seconds = kept.groupby("caption_short").duration_s.sum() / 600
    assert seconds.to_dict() == pytest.approx({"talk": 0.5, "cars": 0.3, "it's rare": 0.2}, abs=0.02)


def test_manual_choices_stay_and_count(root):
    table = clipmill.open(root).to_pandas()
    chosen = [table[table.caption_short.isna()].clip_id.iloc[0]]
    chosen += list(table[table.caption_short == "talk"].nsmallest(3, "sharpness").clip_id)
    kept = drawn(root, {"by_hand": {"keep": chosen}})
    assert set(chosen) <= set(kept.clip_id)
    assert (kept.caption_short == "talk").sum() == 80


def test_the_command_says_what_was_drawn_and_the_decision_is_a_rules_file(root):
    for flags in (["--balance-by", "caption_short", "--budget", "400"], ["--rules", f"{root}/decisions/even.yaml"]):
        done = CliRunner().invoke(main, ["decide", str(root), "--name", "even", *flags])
        assert "drawn: cars 40" in done.output, done.output


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ({"by": "sharpness"}, "no column of labels called 'sharpness'"),
        ({"by": "caption_long"}, "no clip has a value of caption_long"),
        ({"by": ["a", "b"]}, "the name of one column"),
        ({"fractions": {"car": "5%"}}, "caption_short has no value 'car'; it has talk, cars"),
        ({"fractions": {"cars": 0.5}}, "write a percentage for each value"),
        ({"fractions": {"cars": "60%", "talk": "60%"}}, "more than 100%"),
        ({"by": None, "fractions": {"cars": "60%"}}, "name the column"),
        ({"budget": 9, "content": True}, "not by both"),
    ],
)
def test_a_wrong_rule_is_explained(root, rule, message):
    with pytest.raises(Exception, match=message):
        drawn(root, **rule)

"""What holds for any rules on any table of scores."""

import math
import random
from typing import Any

import pyarrow as pa
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from curation.dataset import schema
from curation.rules.rules import RulesError, parse_rules
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.records import TABLE, decided, summary
from tests.any_data import ANY
from tests.examples import examples
from tests.pipelines.catalog.stored_scores import stored_scores

_VALUES = st.one_of(st.none(), st.sampled_from([0.0, 0.25, 0.5, 1.0, math.nan]), st.floats(-2, 2, width=32))
_CLIPS = st.lists(
    st.fixed_dictionaries(
        {
            "motion_coarse": _VALUES,
            "text_area": st.one_of(st.none(), st.lists(_VALUES, max_size=3)),
            "camera": st.sampled_from([None, "static", "zooming", "complex"]),
            "duration_s": st.sampled_from([0.5, 2.0, 7.25]),
        }
    ),
    max_size=25,
)
_SCORED = {"motion_coarse": 0.5, "text_area": [0.0, 0.0, 0.1], "camera": "static", "duration_s": 1.0}
"""The first clip of each table: rules on a score that no clip has are refused."""
_SHARES = st.integers(0, 99).map("{}%".format)
_ON_ERROR = {"on_error": st.sampled_from(["drop", "keep"])}
_NUMBERS = st.one_of(
    st.fixed_dictionaries({"min": st.floats(-1, 1)}, optional=_ON_ERROR),
    st.fixed_dictionaries({"max": st.floats(-1, 1)}, optional=_ON_ERROR),
    st.fixed_dictionaries({"drop_lowest": _SHARES}, optional=_ON_ERROR),
    st.fixed_dictionaries({"min": st.floats(-1, 0), "drop_highest": _SHARES}, optional=_ON_ERROR),
)
_LABELS = st.lists(st.sampled_from(["static", "zooming", "complex"]), min_size=1, unique=True)
_RULES = st.fixed_dictionaries(
    {},
    optional={
        "motion.coarse": _NUMBERS,
        "text_area": st.tuples(_NUMBERS, st.sampled_from(["any", "all", "mean"])).map(
            lambda x: x[0] | {"frames": x[1]}
        ),
        "camera": st.one_of(st.fixed_dictionaries({"in": _LABELS}), st.fixed_dictionaries({"not_in": _LABELS})),
    },
)


def table(clips: list[dict[str, Any]]) -> Snapshot:
    empty = dict.fromkeys(schema.CLIPS.names)
    rows = [
        empty | {"clip_id": f"c{number:03d}", "source_id": "s"} | clip for number, clip in enumerate([_SCORED, *clips])
    ]
    return stored_scores(pa.Table.from_pylist(rows, schema.CLIPS))


def kept(scores: Snapshot, rules: dict[str, Any]) -> set[str]:
    rows = pa.Table.from_batches(decided(scores, resolve(scores, parse_rules(rules))), TABLE).to_pylist()
    return {row["clip_id"] for row in rows if row["keep"]}


@examples(15)
@given(_CLIPS, _RULES)
def test_every_clip_is_kept_or_dropped_and_counted_once(clips: list[dict[str, Any]], rules: dict[str, Any]) -> None:
    scores = table(clips)
    said = summary(scores, resolve(scores, parse_rules(rules)))
    assert said["clips"]["kept"] == len(kept(scores, rules))
    assert said["clips"]["kept"] + said["clips"]["dropped"] == scores.clips
    assert said["seconds"]["kept"] + said["seconds"]["dropped"] == 1.0 + sum(clip["duration_s"] for clip in clips)
    for rule in said["rules"].values():
        assert rule["clips"]["scored"] + rule["clips"]["unscored"] == scores.clips


@examples(15)
@given(_CLIPS, _RULES, st.randoms(use_true_random=False))
def test_the_order_of_rules_changes_no_clip(
    clips: list[dict[str, Any]], rules: dict[str, Any], shuffled: random.Random
) -> None:
    scores, names = table(clips), list(rules)
    shuffled.shuffle(names)
    assert kept(scores, {name: rules[name] for name in names}) == kept(scores, rules)


@pytest.mark.long
@examples(15)
@given(_CLIPS, _RULES, st.floats(-1, 1), st.floats(0, 1), st.sampled_from(["motion.coarse", "text_area"]))
def test_a_stricter_threshold_never_keeps_more(
    clips: list[dict[str, Any]],
    rules: dict[str, Any],
    bound: float,
    more: float,
    name: str,
) -> None:
    scores = table(clips)
    assert kept(scores, rules | {name: {"min": bound + more}}) <= kept(scores, rules | {name: {"min": bound}})
    assert kept(scores, rules | {name: {"max": bound - more}}) <= kept(scores, rules | {name: {"max": bound}})
    small, large = sorted(round(99 * abs(each)) for each in (bound, more))
    for key in ("drop_lowest", "drop_highest"):
        assert kept(scores, rules | {name: {key: f"{large}%"}}) <= kept(scores, rules | {name: {key: f"{small}%"}})
    one_more = rules | {"camera": {"in": ["static"]}}
    assert kept(scores, one_more) <= kept(scores, {key: rule for key, rule in rules.items() if key != "camera"})


@given(_RULES)
def test_rules_that_were_written_are_read_as_they_were(rules: dict[str, Any]) -> None:
    parsed = parse_rules(rules)
    assert parse_rules(yaml.safe_load(yaml.safe_dump(parsed.as_data(), sort_keys=False))) == parsed


_KEYS = [("text_area", key) for key in ("min", "max", "drop_lowest", "drop_highest", "frames", "on_error")]
_KEYS += [("camera", "in"), ("camera", "not_in")]


def refused(name: str, key: str, value: Any) -> bool:
    """Which must be by the path of the key. What is taken is read again as it was written."""
    bound = {"max": 1} if key in ("frames", "on_error") else {}
    try:
        parsed = parse_rules({name: bound | {key: value}})
    except RulesError as error:
        assert f"rules.{name}.{key}" in str(error)  # noqa: PT017  # not all are refused
        return True
    assert parse_rules(yaml.safe_load(yaml.safe_dump(parsed.as_data()))) == parsed
    return False


@given(ANY)
def test_a_value_is_taken_or_refused_by_its_key(value: Any) -> None:
    for name, key in _KEYS:
        refused(name, key, value)
        assert refused(name, key, {"no such key": value})
    with pytest.raises(RulesError, match=r"rules\.text_area: unknown key 'nonsense'"):
        parse_rules({"text_area": {"nonsense": value}})

"""A `where` condition and the rule that says the same select the same clips, on every column."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

import clipmill
from curation.dataset.schema import CLIPS
from curation.rules.columns import BUILT_IN, WITHOUT_COLUMN
from tests.examples import examples
from tests.synthetic import make_dataset

COLUMNS = sorted(BUILT_IN.keys() - WITHOUT_COLUMN.keys())
NUMBERS = [0.0, 0.07, 0.1, 0.5, 1.0, 24.0, 36.0, 64.0]
TEXTS = ["a dog", "A Dog", "100%_cat"]
IDENTITY = ("clip_id", "source_id", "gate")


def any_value(field, rng, may_lack):
    """One of a few, so that thresholds are met exactly; now and then none."""
    score = BUILT_IN.get(field.name)
    if may_lack and rng.random() < (0.9 if field.name.endswith("_error") else 0.1):
        return None
    if field.type == pa.list_(pa.float32()):
        return rng.choice(NUMBERS, 3).tolist()
    if field.type == pa.string():
        return str(rng.choice(score.labels if score and score.labels else TEXTS))
    if field.type == pa.bool_():
        return bool(rng.integers(2))
    if pa.types.is_integer(field.type):
        return int(rng.choice(NUMBERS[4:]))
    return float(rng.choice([*NUMBERS, np.nan])) if pa.types.is_floating(field.type) else None


@pytest.fixture(scope="module")
def selections(tmp_path_factory):
    """All clips, and the same with `crop: auto`. Every column has values."""
    rng = np.random.default_rng(0)

    def fill(number, row):
        fields = [field for field in CLIPS if field.name not in IDENTITY]
        row.update({field.name: any_value(field, rng, may_lack=number > 0) for field in fields})
        row.update(duration_s=2.0, clean_left=0, clean_top=0, clean_right=rng.choice([0.5, 1]), clean_bottom=0.75)
        box = {"left": 0.1, "top": 0.1, "right": 0.3, "bottom": 0.2, "start_s": 0.0, "end_s": 2.0}
        row.update(overlay_boxes=[box | {"probability": rng.choice([0.5, 0.9])}])

    root = make_dataset(tmp_path_factory.mktemp("any"), clips=60, media=False, change=fill)
    assert len(pq.read_table(root / "clips")) == 60
    clips = clipmill.open(root)
    return clips, clips.filter({"crop": "auto", "crop_loss": {"on_error": "keep"}})


def ids(clips):
    return set(clips.to_arrow(["clip_id"])["clip_id"].to_pylist())


def check(clips, name, number, text):
    def kept(on_error="drop", **rule):
        return ids(clips.filter({name: rule | {"on_error": on_error}}))

    def where(condition):
        return ids(clips.where(name + condition))

    if BUILT_IN[name].kind == "label":
        label = (BUILT_IN[name].labels or [text])[-1]
        assert where(f"={label}") == kept(**{"in": label})
        assert where(f"!={label}") == kept("keep", not_in=label)
        assert where(f"~{label[1:]}") == kept(matches=f"*{label[1:]}*")
        assert where(f"!~{label[1:]}") == kept("keep", not_matches=f"*{label[1:]}*")
    else:
        assert where(f">={number}") == kept(min=number)
        assert where(f"<={number}") == kept(max=number)
        assert where(f"={number}") == kept(range=[number, number])
        assert where(f"<{number}") == ids(clips) - kept("keep", min=number)
        assert where(f">{number}") == ids(clips) - kept("keep", max=number)


@pytest.mark.long
@examples(60)
@given(st.sampled_from(COLUMNS), st.booleans(), st.sampled_from(NUMBERS) | st.floats(0, 70), st.sampled_from(TEXTS))
def test_conditions_and_rules_agree_on_any_column(selections, name, crop, number, text):
    check(selections[crop], name, number, text)


@pytest.mark.parametrize(("name", "number"), [("text_area", 0.1), ("height", 24), ("rate_fps", 24), ("short_side", 24)])
def test_they_agree_where_frames_or_the_crop_matter(selections, name, number):
    stored, cropped = selections
    assert ids(stored.where(f"{name}>={number}")) != ids(cropped.where(f"{name}>={number}"))
    for clips in selections:
        check(clips, name, number, "")


def test_a_lower_bound_on_a_per_frame_score_holds_for_every_frame(selections):
    rows = selections[0].to_arrow(["clip_id", "text_area", "text_area_error"]).to_pylist()
    scored = {row["clip_id"]: row["text_area"] for row in rows if row["text_area"] and not row["text_area_error"]}
    assert ids(selections[0].where("text_area>=0.5")) == {key for key, each in scored.items() if min(each) >= 0.5}
    assert ids(selections[0].where("text_area>0.5")) == {key for key, each in scored.items() if max(each) > 0.5}

"""What holds for any spec: it is read as it was written, and every bad value is refused by the path of its key."""

import math
import re
from typing import Any

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from pipelines.spec import SpecError, parse_spec
from pipelines.spec.spec_template import spec_template
from tests.any_data import ANY, paths, put

pytestmark = pytest.mark.quick
_SECONDS = st.one_of(st.integers(1, 90).map("{} s".format), st.integers(1, 3).map("{} min".format))
_SPECS = st.fixed_dictionaries(
    {"input": st.fixed_dictionaries({"uris": st.lists(st.text("abc/%.*é ", min_size=1), min_size=1, max_size=3)})},
    optional={
        "clips": st.fixed_dictionaries({"mode": st.sampled_from(["smart", "keyframe", "exact"]), "min": _SECONDS}),
        "cuts": st.fixed_dictionaries({"min_confidence": st.floats(0, 1)}),
        "scores": st.fixed_dictionaries({"text": st.sampled_from(["off", "craft", "ppocr"])}),
        "models": st.fixed_dictionaries({"profile": st.sampled_from(["off", "offline", "paper"])}),
        "decision": st.fixed_dictionaries({"rules": st.just({"motion.coarse": {"drop_lowest": "12.5%"}})}),
        "shards": st.fixed_dictionaries({"size": st.integers(1, 5000).map("{} MB".format)}),
        "resources": st.fixed_dictionaries({"timeout": _SECONDS, "source_cpus": st.floats(0.01, 8)}),
    },
)


PATHS = sorted(paths(yaml.safe_load(spec_template())))
# Such a rule is reported for the section, in a sentence that names the keys.
_IN_RULES_OF_TWO_KEYS = {("cuts", "thresholds"), ("clips", "min"), ("clips", "max")}


def refused(path: tuple[str, ...], value: Any) -> bool:
    """Whether a spec with this value is refused; it then must say where."""
    try:
        parse_spec(put({"input": {"uris": ["films"]}}, path, value), "job.yaml")
    except SpecError as error:
        place = re.escape(".".join(path))
        if path in _IN_RULES_OF_TWO_KEYS:
            place += rf"|{path[0]}: [^;]*\b{path[1]}\b"
        assert re.search(rf"job\.yaml: ({place})", str(error))  # noqa: PT017  # not all are refused
        return True
    return False


@given(_SPECS)
def test_what_was_written_is_read_as_it_was(data: dict[str, Any]) -> None:
    try:
        spec = parse_spec(data, "job.yaml")
    except SpecError:  # a shortest clip longer than the longest
        return
    assert parse_spec(yaml.safe_load(spec.as_yaml()), "again") == spec


@pytest.mark.parametrize("path", PATHS, ids=".".join)
def test_no_key_takes_what_nobody_could_mean(path: tuple[str, ...]) -> None:
    assert refused(path, {"no such key": [math.nan]})


@given(st.sampled_from(PATHS), ANY)
@example(("cuts", "thresholds"), [1, 1, 1])
@example(("clips", "min"), "99 min")
@example(("models", "roles"), {"": False})
def test_a_value_is_taken_or_refused_by_its_key(path: tuple[str, ...], value: Any) -> None:
    refused(path, value)

"""JSON from outside may have 100 levels."""

import json

import pytest

from curation import bounded_json

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("innermost", ["[]", "{}", '[1, "[["]', '{"a": null}'])
@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a": ', "}"), ("[0.5, ", ', "b"]')])
def test_100_levels_are_read_and_101_are_refused(opening: str, closing: str, innermost: str) -> None:
    deepest = opening * 99 + innermost + closing * 99
    assert bounded_json.loads(deepest) == json.loads(deepest)
    with pytest.raises(RecursionError, match="nested too deep"):
        bounded_json.loads(opening + deepest + closing)

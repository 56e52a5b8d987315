"""Short shots are placed from the tables alone; judged by the shots that the clips were planned from."""

from itertools import accumulate

import pytest

from pipelines.catalog.words.timeline import Totals, short_shots, timeline

pytestmark = pytest.mark.quick
MIN_S = 2.0


def found(shots_s: list[float], totals: Totals | None = None) -> list[tuple[float, float, str]]:
    starts = [0.0, *accumulate(shots_s)]
    clips = [
        {"start_s": starts[shot], "duration_s": length, "shot": shot, "mode": "smart"}
        for shot, length in enumerate(shots_s)
        if length >= MIN_S
    ]
    totals = totals or Totals(len(shots_s) - 1, 0, 0.0, sum(each for each in shots_s if each < MIN_S), 0.0, 0.0)
    return list(short_shots(clips, timeline(clips, starts[-1]), totals))


@pytest.mark.parametrize(
    ("shots_s", "gaps"),
    [
        ([3, 4], []),
        ([1, 3, 0.5, 1.5, 2, 1], [(0, 1, "1 short shot"), (4, 2, "2 short shots"), (8, 1, "short shots")]),
        ([1, 1.5, 1], [(0, 3.5, "short shots")]),
    ],
)
def test_short_shots_are_found_before_between_and_after_the_clips(shots_s: list[float], gaps: list) -> None:
    assert found(shots_s) == gaps


def test_a_fade_at_the_end_is_no_short_shot() -> None:
    totals = Totals(2, 1, 1.5, 1.0, 0.0, 0.0)
    assert found([3, 1, 3, 1.5], totals) == [(3, 1, "1 short shot, and any transitions")]


def test_a_gap_that_the_lost_seconds_do_not_explain_is_not_called_short() -> None:
    clips = [{"start_s": start, "duration_s": 3.0, "shot": shot, "mode": "smart"} for start, shot in ((0, 0), (60, 2))]
    assert short_shots(clips, timeline(clips, 7.0), Totals(1, 0, 0.0, 1.0, 0.0, 0.0)) == []

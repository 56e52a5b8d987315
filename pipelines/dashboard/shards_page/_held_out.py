"""The validation split that the form for a run gives a decision that has none."""

from fractions import Fraction
from typing import NamedTuple

from curation.decisions import split
from curation.decisions.decide import judge
from curation.decisions.rules import Rule
from curation.decisions.sampling_rules import SPLIT
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.view import View, read_view

_FRACTION, _MOST_VIDEOS = 0.1, 100  # a run measures only a few clips of them


class Proposal(NamedTuple):
    """How many of a decision's videos to hold out. It is none if it has a split, or only one video."""

    held_out: int
    videos: int


def proposal(data: OpenDataset, view: View) -> Proposal:
    scores = data.refresh()
    kept = judge(scores, data.bounds(view.rules, view.recorded)).kept
    videos = int(split.counts(scores, Fraction(0), kept)[split.TRAIN]["sources"])
    if view.rule(SPLIT) is not None or videos < 2:
        return Proposal(0, videos)
    return Proposal(min(max(1, round(_FRACTION * videos)), _MOST_VIDEOS), videos)


def hold_out(data: OpenDataset, decision: str) -> None:
    """Save the decision with the proposed split, as Balance would."""
    view = read_view(data, {"decision": decision})
    if videos := proposal(data, view).held_out:
        data.save(view.with_rule(Rule(SPLIT, videos=videos)).rules, decision, view.recorded)

"""The first screen of the page Decide: why clips were dropped, with examples, and what to do next."""

import math
from functools import partial

from pipelines.catalog.scores.videos import videos_without_clips
from pipelines.catalog.statistics.filters import dropping_filters
from pipelines.catalog.verdicts.examples import with_reasons
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.browse.scoring import outstanding
from pipelines.dashboard.common.datasets import OpenDataset, WhatIf
from pipelines.dashboard.common.page import dressed, macro
from pipelines.dashboard.common.view import View

_WITH_EXAMPLES = 6  # reasons; the less frequent ones are only named
_EXAMPLES = 3  # clips of a reason
_ACROSS = 2  # reasons in a row
_macro = partial(macro, "dashboard/decide/overview")


def reason_rows(data: OpenDataset, what: WhatIf) -> int:
    """How many rows of examples the reasons fill."""
    return math.ceil(min(len(dropping_filters(what.outcome, data.snapshot.known)), _WITH_EXAMPLES) / _ACROSS)


def reasons_html(data: OpenDataset, view: View, what: WhatIf, link: str) -> str:
    """The reasons, the most frequent first, each with a link to its clips in Browse. Raises DatasetError."""
    found = dropping_filters(what.outcome, data.snapshot.known)
    examples = with_reasons(data.snapshot, what.outcome, [each.reasons for each in found[:_WITH_EXAMPLES]], _EXAMPLES)
    rows = data.rows(sorted({place for places in examples for place in places}))
    by_place = {row["place"]: row for row in dressed(data, what.bounds, rows, view.query())}
    return _macro("reasons", found, [[by_place[place] for place in places] for places in examples], link)


def losses_html(data: OpenDataset, what: WhatIf, link: str) -> str:
    """The footage that is in no clip, so that no filter can bring it back."""
    seconds = {step["step"]: step["seconds"] for step in what.funnel["steps"]}
    sql = """SELECT source_id FROM sources WHERE status = 'ok' AND lost_short_s > 0
        ORDER BY lost_short_s DESC, source_id LIMIT 1"""
    most_short = data.snapshot.lasting(sql, lambda: data.ask_sources(sql))
    without_clips = videos_without_clips(data.snapshot)
    return _macro("losses", seconds, most_short[0][0] if most_short else None, without_clips, link)


def uncaptioned(data: OpenDataset, view: View) -> int:
    """How many kept clips have no caption; 0 where Browse does not count them either."""
    return outstanding(Browser(data, view)).get("uncaptioned", 0)


def next_step_html(view: View, kept: int, without_caption: int) -> str:
    return _macro("next_step", kept, without_caption, view.saved is not None)

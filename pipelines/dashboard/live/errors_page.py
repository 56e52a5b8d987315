"""What went wrong, grouped by reason, with examples: videos that were lost, even in part, and scores that failed."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from nicegui import ui

from curation.errors import NOT_APPLICABLE
from curation.fetch.member import file_name
from curation.url_secrets import without_secrets
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.score_columns import most_first
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.words.reasons import no_clip_words
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import html, notice, part

_NO_CLIP = "video without a clip"
_PARTLY_LOST = "video that lost a part"
_OF_VIDEOS = (_NO_CLIP, _PARTLY_LOST)
_EXAMPLES = 5
_VIDEOS = 200  # listed per reason


def read_errors(dataset: OpenDataset, base: str) -> list[dict[str, Any]]:
    """What went wrong: groups with `where`, `reason`, `count` and `examples`."""
    return _sources(dataset) + _scores(dataset, dataset_link(dataset.name, base))


def show_errors(groups: list[dict[str, Any]]) -> None:
    """Build the page."""
    inapplicable = [each for each in groups if each["where"] not in _OF_VIDEOS and each["reason"] in NOT_APPLICABLE]
    failures = [each for each in groups if each not in inapplicable]
    if not failures:
        notice("Nothing went wrong: every video gave a clip, and every clip has every score that applies to it.")
    with ui.element("div").classes("below"):
        _show_table("What went wrong", "None of this is counted as filtered.", failures)
        about = "These are no failures. A filter on such a score drops the clip, unless it keeps clips without a score."
        _show_table("Scores that do not apply", about, inapplicable)


def _show_table(title: str, about: str, groups: list[dict[str, Any]]) -> None:
    if groups:
        with ui.element("section").classes("panel"):
            html(f'<h2>{title}</h2>{part("about", about)}<div class="scroll">{part("errors", groups)}</div>')


def _sources(dataset: OpenDataset) -> list[dict[str, Any]]:
    rows = dataset.ask_sources(
        "SELECT status = 'ok' AND clips > 0, coalesce(reason, status), count(*), "
        "list({'source_uri': source_uri, 'reason': reason, 'message': message, 'duplicate_of': duplicate_of} "
        f"ORDER BY source_uri)[:{_VIDEOS}] "
        "FROM sources WHERE status != 'ok' OR clips = 0 OR lost_error_s > 0 OR reason = 'truncated' "
        "GROUP BY 1, 2 ORDER BY 3 DESC, 2"
    )
    return [
        {
            "where": _PARTLY_LOST if has_clips else _NO_CLIP,
            "reason": reason,
            "count": count,
            "examples": [{"text": _about(each), "href": None} for each in examples],
        }
        for has_clips, reason, count, examples in rows
    ]


def _about(source: dict[str, Any]) -> str:
    """What it lost and why, with its URI in front unless the message has it already."""
    uri, why = without_secrets(source["source_uri"]), no_clip_words(source)
    return why if uri in why else f"{uri}: {why}"


def _scores(dataset: OpenDataset, link: str) -> list[dict[str, Any]]:
    scores, groups = dataset.snapshot, []
    for score in scores.known:
        counts = most_first(scores.provenance(score).errors)
        examples = _examples(scores, f"{score.column}_error", counts)
        for reason, count in counts.items():
            shown = [
                {
                    "text": f"{file_name(each['source_uri'])}: {each['error']}",
                    "href": f"{link}/clip/{each['clip_id']}?place={each['place']}",
                }
                for each in examples[reason]
            ]
            groups.append({"where": score.name, "reason": reason, "count": count, "examples": shown})
    return groups


def _examples(scores: Snapshot, column: str, counts: Mapping[str, int]) -> dict[str, list[dict[str, Any]]]:
    """Return the first clips with each of these reasons in a column of errors."""
    found: dict[str, list[dict[str, Any]]] = {reason: [] for reason in counts}
    for some in scores.map(_failed_in, column, list(counts), step="finding errors") if counts else ():
        for reason, rows in some.items():
            found[reason] = [*found[reason], *rows][:_EXAMPLES]
        if all(len(found[reason]) == min(count, _EXAMPLES) for reason, count in counts.items()):
            break
    return found


def _failed_in(part: PartScores, column: str, reasons: Sequence[str]) -> dict[str, list[dict[str, Any]]]:
    given = pc.replace_substring_regex(part.stored([column])[column], "(?s):.*", "")
    found = {}
    for reason in reasons:
        rows = np.flatnonzero(pc.equal(given, reason).fill_null(False))[:_EXAMPLES]
        table = part.take(rows, ["clip_id", "source_uri", column]).rename_columns({column: "error"})
        found[reason] = table.append_column("place", pa.array(part.start + rows)).to_pylist()
    return found

"""A clip's own page: the film, every score, why it is kept or dropped, where it came from, what lies around it."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.dataset.segment import PRUNED
from curation.errors import NOT_APPLICABLE
from curation.fetch.member import file_name
from curation.rules.columns import WITHOUT_COLUMN, Column, is_joined
from curation.scorers.transcript.writing import clip_transcript
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.scores.videos import clips_of_sources
from pipelines.catalog.statistics import distributions
from pipelines.catalog.statistics.caption_words import caption_columns
from pipelines.catalog.statistics.filters import filter_color
from pipelines.catalog.verdicts.bounds import Bound, crop_limit, judged_score, masked_clips, masked_score
from pipelines.catalog.verdicts.holders import Reason
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND, copy_contest, reasons
from pipelines.catalog.words import formatting
from pipelines.catalog.words.display import has_thumbnail, shown_as_delivered, stored_media
from pipelines.catalog.words.reasons import reason_words, reasons_words
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import dressed, figure, html, look, notice, part, query
from pipelines.dashboard.common.view import View
from pipelines.report import figures
from pipelines.report.cards import Card

# ----------------------------------------------------------------------------------------------------------------------
# The rules that a clip fails, each with the clip's value, the threshold, and the clip's place among all clips.


@dataclass
class FailedRule:
    """One reason why a clip is dropped.

    Attributes:
        column: whose value was compared; `value` is None for a rule without one.
        note: what the value was measured on, or why there is none.
        card, mark, place: the histogram, the clip's position on its axis in percent, and the same in words.
    """

    name: str
    color: str
    bound: Bound | None
    is_too_low: bool = False
    column: str = ""
    value: Any = None
    note: str = ""
    card: Card | None = None
    mark: float | None = None
    place: str = ""

    @property
    def rule(self) -> str:
        assert self.bound is not None
        has_threshold = self.bound.low is not None or self.bound.high is not None
        given = self.bound.resolved() | {"frames": self.bound.rule.frames}
        return formatting.rule_words(given if has_threshold else self.bound.rule.as_data())


def failed_rules(
    data: OpenDataset, bounds: Sequence[Bound], row: dict[str, Any], why: Sequence[str]
) -> list[FailedRule]:
    """Return them without their places. `why` are the clip's stored reasons."""
    by_score = {bound.rule.score: bound for bound in bounds}
    found = []
    for reason in (each for each in reasons(data.snapshot, bounds) if each.text in why and each.drops):
        bound = None if reason.text.startswith("gate:") else by_score.get(reason.filter)
        name, color = reason_words(reason.text, data.snapshot.known), filter_color(reason.filter, reason.unscored)
        failed = FailedRule(name, color, bound, reason.text.endswith(" below"))
        if bound is not None and reason.filter not in WITHOUT_COLUMN:
            _read_value(data, failed, reason, row)
        found.append(failed)
    return found


def _read_value(data: OpenDataset, failed: FailedRule, reason: Reason, row: dict[str, Any]) -> None:
    assert failed.bound is not None
    score = judged_score(data.snapshot, reason.filter, failed.bound.crop)
    if reason.unscored:
        failed.note = row.get(f"{score.column}_error") or "not measured"
        return
    failed.column = score.name if reason.column == "place" else reason.column  # as for patterns and huge integers
    failed.value = _compared(data, failed.column, row)
    failed.note = "after cropping" if score.name != reason.filter else ""
    is_masked = reason.masked is not None and row["place"] in reason.masked
    if is_masked and (value := _compared(data, reason.masked_column, row)) is not None:
        failed.column, failed.value, failed.note = reason.masked_column, value, "with the mask"


def _compared(data: OpenDataset, column: str, row: dict[str, Any]) -> Any:
    """Return a clip's value in a column such as `text_area|high`, which is its highest over the frames."""
    value = row.get(data.snapshot.score(column.partition("|")[0]).column)
    return formatting.over_frames(value, column) if isinstance(value, list) else value


def add_places(data: OpenDataset, bounds: Sequence[Bound], rules: Sequence[FailedRule]) -> None:
    """Give the rules their histograms. These are the ones of Decide, which a large dataset has in its cache."""
    scores = data.snapshot
    measured = [(scores.score(each.bound.rule.score), each) for each in rules if each.bound and each.value is not None]
    if not measured:
        return
    described, kept = [score for score, _ in measured], judge(scores, bounds).kept
    summaries = distributions.score_summaries(scores, described, bounds, kept, fixed_axis=True, past_outliers=True)
    for score, failed in measured:
        summary = summaries[score.name]
        failed.card = Card(score, summary, failed.bound)
        if "histogram" in summary and summary.get("shown") == failed.column:
            _place(failed, summary["histogram"])


def _place(failed: FailedRule, histogram: dict[str, Any]) -> None:
    """The clips of the clip's own bin count as beyond it, so that "among" is true."""
    assert failed.bound is not None
    counts, low, high = histogram["clips"], histogram["low"], histogram["high"]
    own = int(min(max((failed.value - low) / ((high - low) / len(counts)), 0), len(counts) - 1))
    beyond = sum(counts[: own + 1] if failed.is_too_low else counts[own:])
    end, of_all = "lowest" if failed.is_too_low else "highest", formatting.clip_count(sum(counts))
    among = "The" if beyond == 1 else f"Among the {formatting.count(beyond)}"
    failed.place = f"{among} {end} of {of_all}"
    start, stop = figures.axis_span(histogram, failed.bound.resolved())
    failed.mark = 100 * (min(max(failed.value, low), high) - start) / (stop - start)


# ----------------------------------------------------------------------------------------------------------------------

_PROVENANCE = {
    "source_uri": "Source",
    "source_id": "Source id",
    "clip_id": "Clip id",
    "start_s": "Starts at",
    "duration_s": "Duration",
    "start_frame": "First frame",
    "frames": "Frames",
    "rate_fps": "Frames per second",
    "width": "Width (px)",
    "height": "Height (px)",
    "codec": "Codec",
    "has_audio": "Audio",
    "mode": "Cut in mode",
    "shot": "Shot",
    "copied_s": "Copied without re-encoding",
    "gate": "Stopped by gate",
    "duplicate_of": "Near-duplicate of clip",
    "media_file": "Kept in",
}


@dataclass
class Found:
    """A clip with what its page says about it."""

    row: dict[str, Any]
    reasons: list[str]
    around: list[dict[str, Any]]  # all clips of its source, in order
    length_s: float  # of the source
    scores: list[tuple[str, str, str, bool]]  # name, value, what its rule makes of it, whether that drops the clip
    captions: list[tuple[str, str]]
    copy: tuple[str, str] | None = None  # why it or its copy is preferred, and the id of that copy
    failed: list[FailedRule] = field(default_factory=list)
    bounds: Sequence[Bound] = ()


def read_clip(dataset: OpenDataset, clip_id: str, place: int | None, view: View) -> Found | None:
    """Look a clip up, with its neighbours. None when the dataset has no such clip."""
    row = dataset.clip(clip_id, place)
    if row is None:
        return None
    bounds = dataset.bounds(view.rules, view.recorded)
    of_source = dataset.rows(clips_of_sources(dataset.snapshot, [row["source_id"]]).places().tolist())
    around = dressed(dataset, bounds, sorted(of_source, key=lambda each: each["start_s"]), view.query())
    length = dataset.ask_sources("SELECT max(duration_s) FROM sources WHERE source_id = ?", [row["source_id"]])[0][0]
    end = max(each["start_s"] + each["duration_s"] for each in around)
    reasons = dataset.reasons_of(bounds, [row])[0]
    row = dressed(dataset, bounds, [row], view.query())[0] | dataset.snapshot.edits.refresh().overlay([row])[0]
    row["_media"] = shown_as_delivered(row, crop_limit(bounds))["_media"]
    scores, copy = _scores(dataset, row, bounds, reasons), _copy(dataset, bounds, row["place"])
    failed = failed_rules(dataset, bounds, row, reasons)
    return Found(row, reasons, around, max(length or 0.0, end), scores, _captions(row), copy, failed, bounds)


def _copy(dataset: OpenDataset, bounds: Sequence[Bound], place: int) -> tuple[str, str] | None:
    contest = copy_contest(dataset.snapshot, bounds, place)
    if contest is None:
        return None
    has_won = contest.winner == place
    (other,) = dataset.rows([contest.loser if has_won else contest.winner])
    copy = f"copy in {file_name(other['source_uri'])} at {formatting.clock(other['start_s'])}"
    verdict = f"This clip is preferred to its {copy}" if has_won else f"The {copy} is preferred"
    return f"{verdict}, because it has {contest.advantage}.", other["clip_id"]


def show_clip(dataset: OpenDataset, found: Found | None, clip_id: str, view: View, base: str) -> ui.html | None:
    """Build the page, or a sentence for a clip that is not there. Returns its failed rules, for `show_places`."""
    if found is None:
        notice(f"This dataset has no clip {clip_id}.", bad=True)
        return None
    row, link = found.row, dataset_link(dataset.name, base)
    with ui.element("div").classes("clip-page"):
        with ui.element("section").classes("panel"):
            if row["media_file"] not in (None, "", PRUNED) and row["media_size"]:
                _players(row, f"{link}/clip/{row['clip_id']}")
            else:
                html(part("about", "This dataset has the clip's scores, but not its video."))
            kept = KEPT_BY_HAND if row["clip_id"] in view.by_hand.keep else "kept"
            kept = ", ".join(filter(None, (kept, row.get("_repair"))))
            verdict = ui.label(reasons_words(found.reasons, dataset.snapshot.known) or kept).classes("verdict")
            verdict.classes(look(found.reasons)).style("margin-top: 12px; width: fit-content")
            by = f"by decision {view.saved}" if view.saved else "by the rules in this link"
            ui.label(by).classes("hint").style("display: inline-block; margin: 0 10px")
            if found.copy:
                words, copy_id = found.copy
                ui.link(words, f"{dataset_link(dataset.name)}/clip/{copy_id}?{view.query()}").style("display: block")
            with ui.element("div").classes("chips").style("gap: 6px 18px"):
                browse = f"{dataset_link(dataset.name)}/browse?{view.query()}"
                ui.link("Keep, drop or edit in Browse", f"{browse}&source={row['source_id']}&clip={clip_id}")
                if row["embedding_model"] and not row["embedding_error"]:
                    ui.link("Find similar clips", f"{browse}&like={clip_id}")
                ui.link("Back to deciding", f"{dataset_link(dataset.name)}?{view.query()}")
            html(part("in_source", row))
            html(
                part(
                    "timeline", found.around, row["clip_id"], found.length_s, link, view.query(), dataset.snapshot.known
                )
            )
            here = next(i for i, each in enumerate(found.around) if each["clip_id"] == row["clip_id"])
            html(part("clips", found.around[max(0, here - 2) : here] + found.around[here + 1 : here + 3], link))
        with ui.element("div").classes("about-clip"):
            failed = html(part("failed", found.failed, link)).classes("reasons-first") if found.failed else None
            with ui.element("section").classes("panel"):
                _show_details(dataset, found)
    return failed


async def show_places(dataset: OpenDataset, found: Found, failed: ui.html, view: View, base: str) -> None:
    """Add to each failed rule where the clip lies among all clips."""
    with suppress(DatasetError, SchemaError):  # a job has replaced the files; the values still hold
        await query(partial(add_places, dataset, found.bounds, found.failed), is_saved=bool(view.saved))
        failed.content = part("failed", found.failed, dataset_link(dataset.name, base))


def _show_details(dataset: OpenDataset, found: Found) -> None:
    row = found.row
    if found.captions:
        html("<h2>Captions</h2>")
        html(part("pairs", found.captions)).style("margin-bottom: 16px")
    html("<h2>Scores</h2>")
    html(part("scores", sorted(found.scores, key=lambda score: (not score[3], not score[2]))))
    names = {score.column: score.name for score in dataset.snapshot.known}
    names |= {column: column.replace("_", " ") for column in caption_columns()}
    models = [(name, row[f"{column}_model"]) for column, name in names.items() if row.get(f"{column}_model")]
    origin = [(label, _plain(key, row[key])) for key, label in _PROVENANCE.items()]
    for title, pairs in (("Where it comes from", origin), ("Models and versions of the scorers", models)):
        with ui.element("details").classes("fold"):
            ui.html(title, tag="summary", sanitize=False)
            html(part("pairs", pairs))


def _players(row: dict[str, Any], address: str) -> None:
    """The stored clip with its rectangle, and beside it the exported one where that is another."""

    def player(label: str, which: str) -> None:
        video = ui.element("video").props(f'controls muted loop autoplay playsinline aria-label="{label}"')
        video.props[":src"] = f"playable({json.dumps(f'{address}.mp4?{which}')})"  # of static/page.js
        if has_thumbnail(row):
            video.props(f'poster="{address}.jpg?{which}"')

    with ui.element("div").classes("players"):
        with ui.element("figure"):
            with ui.element("div").classes("framed"):
                player("The clip", stored_media(row) if row["_uncropped"] else f"place={row['place']}")
                html(figure("rectangle", row))
            ui.label("Stored").classes("hint").set_visibility(bool(row["_media"]))
        if row["_media"]:
            with ui.element("figure"):
                player("As exported", f"place={row['place']}{row['_media']}")
                ui.label("As exported").classes("hint")


def _scores(
    dataset: OpenDataset, row: dict[str, Any], bounds: Sequence[Bound], reasons: Sequence[str]
) -> list[tuple[str, str, str, bool]]:
    wants = {
        bound.rule.score: formatting.rule_words(bound.resolved() | {"frames": bound.rule.frames}) for bound in bounds
    }
    failed = {reason.rpartition(" ")[0] for reason in reasons}
    masked = masked_clips(dataset.snapshot, bounds)
    listed = {*wants, *(("mask_area", "mask_on_face") if masked else ())}

    def verdict(name: str) -> str:
        if f"{name} unscored" in reasons:
            return "dropped, because it has no score"
        if name not in wants or row["gate"] or row[dataset.snapshot.score(name).column] is None:
            return ""
        judged = judged_score(dataset.snapshot, name, bounds[0].crop)
        after = f" (after cropping: {formatting.score(row[judged.column])})" * (judged.name != name)
        twin = masked_score(dataset.snapshot, name)
        if masked and twin and row["place"] in masked.judged_by(twin) and row[twin.column] is not None:
            after = f" (with the mask: {formatting.score(row[twin.column])})"
        return f"{'dropped, because the rule is' if name in failed else 'kept by the rule'}: {wants[name]}{after}"

    found = []
    for score in dataset.snapshot.known:
        value, error = row[score.column], row[f"{score.column}_error"]
        if error and error.startswith("no_audio"):
            shown = "no audio"
        elif error and error.partition(":")[0] in NOT_APPLICABLE:
            shown = f"does not apply: {error.partition(':')[2].strip() or error}"
        elif error:
            shown = f"could not be scored: {error}"
        elif value is None:
            shown = "not measured"
        elif isinstance(value, list):
            shown = ", ".join(map(formatting.value, value))
        else:
            shown = value if isinstance(value, str) else formatting.value(value)
        measured = dataset.snapshot.measured[score.name]
        if value is None and not error and not measured.scored and not measured.failed:
            continue  # a stage that was off for the whole dataset
        found.append((score.name, shown, verdict(score.name), score.name in failed))
    for each in dataset.snapshot.filterable:
        if isinstance(each, Column) and (each.name in listed or is_joined(each)):
            found.append((each.name, formatting.score(row[each.column]), verdict(each.name), each.name in failed))
    for key in ("flow_dx", "flow_dy", "flow_divergence", "flow_curl", "flow_residual"):
        if row[key] is not None and key not in wants:
            found.append((key, formatting.value(row[key]), "", False))
    return found


def _captions(row: dict[str, Any]) -> list[tuple[str, str]]:
    found = [("edited", row["caption_edited"])] * bool(row["caption_edited"])
    for column in caption_columns():
        text, error = row[column], row.get(f"{column}_error")
        if text is not None or error:
            told = text if text is not None else f"could not be made: {error}"
            found.append((column.removeprefix("caption_"), told))
        if original := row.get(f"{column}_original"):
            found.append(("before its repair", original))
    if (transcript := clip_transcript(row)) is not None:
        found.append(("transcript", transcript or "nobody speaks"))
    return found


def _plain(key: str, value: Any) -> str:
    if value is None:
        return "–"
    if key in ("start_s", "duration_s", "copied_s"):
        return formatting.clock(value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    return f"{value:g}" if isinstance(value, float) else str(value)

"""The figures of a decision's statistics as plain geometry in percent, the same for the report and the dashboard.

Drawing happens in `figures.html.j2`, in HTML and inline SVG whose colours are CSS variables, so that a page is right
in light and dark, on paper, and without a script.
"""

import math
import shlex
from collections.abc import Sequence
from functools import cache
from typing import Any

import jinja2

from curation.dataset.schema import Score
from curation.fetch.member import file_name
from curation.url_secrets import public
from pipelines.catalog.statistics.filters import Filter, idle_filters
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND
from pipelines.catalog.words.display import has_thumbnail
from pipelines.catalog.words.formatting import (
    clock,
    count,
    counted,
    drop_words,
    percent,
    rule_words,
    score,
    value,
)
from pipelines.catalog.words.reasons import filter_words, no_clip_words, reason_words, reasons_words

WORDS = {
    "sources": "Video in",
    "candidates": "Candidate clips",
    "kept_by_hand": "Kept by hand",
    "kept": "Kept",
    "lost_transition": "Fades and dissolves",
    "lost_short": "Short shots",
    "trimmed": "Trimmed manually",
    "auto_trimmed": "Flawed ends",
    "lost_keyframe": "Snapped to keyframes",
    "lost_error": "Errors",
}


_AXIS_MARGIN = 0.05  # of the axis; a handle at its very end would mean no threshold
_NARROWEST_BAR = 0.8  # percent of the axis: bars stay visible beside a distant threshold
_FLIPS_AT, _TWO_LABELS = 75, 50  # percent of the frame: where a threshold's label turns left, and the room for two
_COUNT_TICKS = 3  # at most; the plot is low
_GREYS = {
    "lost_transition": 22,
    "lost_short": 40,
    "lost_keyframe": 52,
    "lost_error": 90,
    "trimmed": 64,
    "auto_trimmed": 76,
}
"""How dark each loss is that no filter causes, in percent."""
_VERDICTS = {"candidates": "", "kept_by_hand": KEPT_BY_HAND, "auto_trimmed": "trimmed", "kept": "kept"}


def step_name(step: dict[str, Any], known: Sequence[Score] = ()) -> str:
    """How a step of the funnel is called on a page. A `Filter` has a name of its own."""
    name = str(step["step"])
    if step["kind"] in ("gate", "unscored"):
        return _capitalized(reason_words(name if step["kind"] == "gate" else f"{name} unscored", known))
    return WORDS.get(name) or _capitalized(filter_words(name, known))


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def funnel(
    steps: list[dict[str, Any]], known: Sequence[Score] = (), filters: Sequence[Filter] = ()
) -> list[dict[str, Any]]:
    """A waterfall in seconds: per step `start` and `width` in percent of what came in, and what is left after it.

    `filters` take the place of the filters among `steps`, which are in the order of the rules.
    """
    whole = max((step["seconds"] for step in steps if step["kind"] == "level"), default=0.0) or 1.0
    left, rows = whole, []
    for step in _with_filters(steps, filters) if filters else steps:
        row: dict[str, Any] = {"name": step_name(step, known), "color": "", "alone": None}
        row |= {"verdict": _VERDICTS.get(step["step"])} | step | {"share": step["seconds"] / whole}
        if step["kind"] == "loss":
            row["color"] = f"color-mix(in srgb, var(--soft) {_GREYS[step['step']]}%, var(--track))"
        if step["kind"] == "level":
            left = step["seconds"]
            row |= {"start": 0.0, "width": 100 * left / whole}
        else:
            left -= step["seconds"]
            row |= {"start": 100 * max(left, 0.0) / whole, "width": 100 * step["seconds"] / whole}
        if step["seconds"] or step["kind"] == "level" or row["alone"]:
            rows.append(row)
    return rows


def _with_filters(steps: list[dict[str, Any]], filters: Sequence[Filter]) -> list[dict[str, Any]]:
    others = [step for step in steps if step["kind"] in ("level", "loss")]
    at = 1 + [step["step"] for step in others].index("candidates")
    of_filters = [
        {"step": each.score, "kind": "filter", "name": _capitalized(each.name), "color": each.color}
        | {"alone": each.alone, **each.first._asdict()}
        for each in filters
    ]
    return [*others[:at], *of_filters, *others[at:]]


def axis_span(data: dict[str, Any], resolved: dict[str, Any] | None) -> tuple[float, float]:
    """The ends of a histogram's axis: those of its bins, or a little beyond a threshold that lies outside them."""
    thresholds = [at for key in ("min", "max") if math.isfinite(at := (resolved or {}).get(key, math.nan))]
    low, high = min([data["low"], *thresholds]), max([data["high"], *thresholds])
    margin = _AXIS_MARGIN * (high - low)
    return low - margin if low < data["low"] else low, high + margin if high > data["high"] else high


def histogram(
    data: dict[str, Any], resolved: dict[str, Any] | None = None, span: tuple[float, float] | None = None
) -> dict[str, Any]:
    """Bars of a score's histogram: `x`, `width`, `all`, `kept` in percent of the frame; thresholds; ticks; counts.

    Where one bin towers over the rest the bars show the square root of the count, and `root` says so. `span` is
    the axis, by default `axis_span`.
    """
    bins, kept = data["clips"], data["kept"]
    filled = sorted(n for n in bins if n)
    root = bool(filled) and filled[-1] > 12 * filled[len(filled) // 2]
    scale = math.sqrt if root else float
    top = scale(max(bins, default=0)) or 1.0
    low, high = span or axis_span(data, resolved)
    width = (data["high"] - data["low"]) / len(bins)
    bars = []
    for i, (whole, stays) in enumerate(zip(bins, kept, strict=True)):
        if whole:
            edge = data["low"] + i * width
            bars.append(
                {
                    "x": 100 * (edge - low) / (high - low),
                    "width": max(100 * width / (high - low), _NARROWEST_BAR),
                    "all": max(100 * scale(whole) / top, 1.5),
                    "kept": max(100 * scale(stays) / top, 1.5) if stays else 0.0,
                    "title": f"{value(edge)} to {value(edge + width)}: {counted(whole, 'clip')}, {count(stays)} kept",
                }
            )
    lines = []
    for key, side in (("min", "low"), ("max", "high")):
        if resolved and key in resolved and low <= resolved[key] <= high:
            place = 100 * (resolved[key] - low) / (high - low)
            lines.append({"x": place, "side": side, "value": value(resolved[key]), "flips": place > _FLIPS_AT})
    if len(lines) == 2 and abs(lines[0]["x"] - lines[1]["x"]) < _TWO_LABELS:
        both = f"{lines[0]['value']} to {lines[1]['value']}"
        left, right = sorted(lines, key=lambda line: line["x"])
        left["value"], right["value"] = ("", both) if left["x"] > 100 - _TWO_LABELS else (both, "")
        right["flips"] = True
    ticks = [{"x": 100 * (t - low) / (high - low), "text": text} for t, text in marks(low, high)]
    counts = [{"y": 100 * scale(n) / top, "text": _short_count(n)} for n in _count_ticks(max(bins, default=0), root)]
    figure = {"bars": bars, "lines": lines, "ticks": ticks, "counts": counts}
    return figure | {"root": root, "beyond": data.get("beyond", 0)}


def _count_ticks(most: int, is_root: bool) -> list[float]:
    """Round counts up to the highest bar. A square-root scale gets one more in its lowest third."""
    ticks = nice_ticks(0, most, _COUNT_TICKS)
    if is_root:
        ticks.insert(0, nice_ticks(0, most / 9, _COUNT_TICKS)[-1])
    return [tick for tick in ticks if tick >= 1 and tick == round(tick)]


def _short_count(number: float) -> str:
    """Write a round number for the narrow axis of counts: 2500000 is 2.5M."""
    for size, letter in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if number >= size:
            return f"{number / size:g}{letter}"
    return f"{number:g}"


def marks(low: float, high: float) -> list[tuple[float, str]]:
    """Round numbers on an axis with their texts: as many as fit beside one another, each with the digits that tell it
    from its neighbours."""
    found: list[tuple[float, str]] = []
    for about in (5, 4, 3, 2, 1):
        ticks = nice_ticks(low, high, about)
        found = [(tick, _mark(tick, (high - low) / about)) for tick in ticks]
        if sum(len(text) + 2 for _, text in found) <= 44:
            break
    return found


def _mark(tick: float, span: float) -> str:
    if abs(tick) >= 1000 and tick == round(tick):
        return count(tick)
    texts = (f"{tick:z.{digits}g}" for digits in range(3, 17))
    return next((text for text in texts if abs(float(text) - tick) <= span / 100), str(tick))


def nice_ticks(low: float, high: float, about: int = 5) -> list[float]:
    """Round numbers between low and high, at most about + 1 of them."""
    span = high - low
    if not span > 0:
        return [low]
    raw = span / about
    size = 10 ** math.floor(math.log10(raw))
    step = next(m * size for m in (1, 2, 2.5, 5, 10) if m * size >= raw * (1 - 1e-9))
    first = math.ceil(low / step - 1e-9)
    return [k * step for k in range(first, math.floor(high / step + 1e-9) + 1)]


def steps_of_share(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The parts of the yield bar: what was kept first, then what each step took, in percent of what came in."""
    kept = [row for row in rows if row["step"] == "kept"]
    return [part for part in [*kept, *(row for row in rows if row["kind"] != "level")] if part["width"] > 0]


@cache
def environment() -> jinja2.Environment:
    """Templates of this package, escaping everything: captions, file names and messages are data.

    One for the process, because it keeps what it has compiled: the report's templates take a second.
    """
    found = jinja2.Environment(
        loader=jinja2.PackageLoader("pipelines", "."),
        autoescape=True,
        finalize=public,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    found.filters |= {"clock": clock, "count": count, "percent": percent, "file_name": file_name}
    found.filters["shell"] = lambda word: shlex.quote(str(word))
    found.filters |= {"value": value, "score": score, "rule": rule_words, "drops": drop_words}
    found.filters |= {"reasons": reasons_words, "no_clip": no_clip_words, "has_thumbnail": has_thumbnail}
    found.filters |= {"capitalized": _capitalized, "counted": counted, "idle": idle_filters}
    return found

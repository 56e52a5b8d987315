"""report.html of a study: what it recommends or that it cannot tell, the subsets' scores, and their videos."""

import base64
import shlex
from pathlib import Path
from typing import Any

from curation.plural import plural
from curation.version import __version__
from pipelines.ablation.study import FRACTIONS, ONLY_SHOWN, SCORES, Outcome, Study
from pipelines.report import figures

NAMES = {
    "fvd": ("FVD", ""),
    "psnr_db": ("PSNR of what follows the first frame", " dB"),
    "frame_distance": ("distance of the frames", ""),
    "motion_distance": ("motion distance", ""),
    "static": ("fraction of static videos", " %"),
    "cuts": ("fraction of videos with cuts", " %"),
    "bars": ("fraction of videos with bars", " %"),
}
"""What a score is called, and its unit behind a number."""
FEW_FILMS = (
    "warning: too few videos to hold out whole ones: models have seen other clips of the videos that they "
    "are evaluated on, so differences can look surer than they are"
)
_CLIPS = 4
_EMBEDDED_BYTES = 16 << 20


def subset_name(outcome: Outcome, subset: str) -> str:
    """`all clips`, `without the worst 25 %`, or a decision's name."""
    if not outcome.comparison.nested:
        return subset
    return "all clips" if subset == "all" else f"without the worst {subset} %"


def number(score: str, value: float, *, signed: bool = False, unit: bool = True) -> str:
    """A score: enough digits for the differences that matter."""
    digits = 2 if score == "psnr_db" else 1 if abs(value) >= 10 else 3
    if score in FRACTIONS:
        value, digits = 100 * value, 0
    return f"{value:{'+' if signed else ''}z.{digits}f}{NAMES[score][1] if unit else ''}".replace("-", "−")


def gain(outcome: Outcome, subset: int) -> str:
    """How much better a subset is than the first one, with its interval."""
    each, margin = outcome.verdict.gains[subset], outcome.verdict.margin
    low, high = (number(outcome.by, bound, signed=True, unit=False) for bound in (each - margin, each + margin))
    return f"{number(outcome.by, each, signed=True)} [{low} to {high}]"


def with_interval(outcome: Outcome, score: str, subset: int) -> str:
    """A subset's mean score. Two subsets differ beyond the noise where their intervals do not meet."""
    verdict = outcome.verdicts[score]
    mean = verdict.means[subset]
    low, high = max(0.0, mean - verdict.margin / 2), mean + verdict.margin / 2
    if score in FRACTIONS:
        high = min(1.0, high)
    return f"{number(score, mean)} [{number(score, low, unit=False)} to {number(score, high, unit=False)}]"


def _differing(outcome: Outcome, side: int) -> list[str]:
    """Where a subset is better (1) or worse (-1) than the first beyond the noise, as `subset (score)`."""
    return [
        f"{subset_name(outcome, subset)} ({NAMES[score][0]})"
        for score, verdict in (outcome.verdicts or {outcome.by: outcome.verdict}).items()
        for place, subset in enumerate(outcome.comparison.subsets)
        if score != ONLY_SHOWN and verdict.beyond(place) == side
    ]


def sentence(outcome: Outcome, seeds: int) -> str:
    """What a study says of a comparison, plainly."""
    verdict, axis = outcome.verdict, outcome.comparison.name
    by, names = NAMES[outcome.by][0], [subset_name(outcome, subset) for subset in outcome.comparison.subsets]
    if outcome.best is not None and verdict.best is not None:
        told = f"Drop the worst {outcome.best} % by {axis}" if outcome.comparison.nested else f"Take {outcome.best}"
        if verdict.best == 0:
            return f"{told}: by the {by} it is better than the others, beyond the noise."
        return f"{told}: the {by} is better than with {names[0]}, by {gain(outcome, verdict.best)}."
    chance = f"differences up to {number(outcome.by, verdict.margin)} are chance with {plural(seeds, 'seed')}"
    if outcome.by == ONLY_SHOWN:
        return "No recommendation: these trials have only PSNR, which rewards a model that does not move."
    better, worse = _differing(outcome, 1), _differing(outcome, -1)
    if better:
        against = f" Worse: {', '.join(worse)}." if worse else ""
        return f"No single choice is best. Better than {names[0]}: {', '.join(better)}.{against}"
    if worse:
        return f"Keep {names[0]}: nothing is better beyond the noise. Worse: {', '.join(worse)}."
    return (
        f"Within the noise: no choice by {axis} is shown to help. The largest difference of the {by} is "
        f"{number(outcome.by, max(map(abs, verdict.gains)))}, and {chance}."
    )


def render(study: Study, outcomes: list[Outcome], rated: dict[str, Any]) -> str:
    """The page's HTML. `rated`: comparison -> what raters prefer."""
    return (
        figures.environment()
        .get_template("ablation/page.html.j2")
        .render(
            title=study.asked.dataset.rstrip("/").rpartition("/")[2],
            study=study,
            version=__version__,
            comparisons=[_view(study, each, rated.get(each.comparison.name)) for each in outcomes],
        )
    )


def _view(study: Study, outcome: Outcome, rated: dict[str, Any] | None) -> dict[str, Any]:
    verdict, comparison = outcome.verdict, outcome.comparison
    half = verdict.margin / 2  # two subsets differ beyond the noise where such intervals do not meet
    seeds = outcome.scores[outcome.by]
    ends = [
        *(mean + side * half for mean in verdict.means for side in (-1, 1)),
        *(x for each in seeds.values() for x in each),
    ]
    low, high = min(ends), max(ends)
    room = 0.04 * (high - low) or 1.0
    low, high = low - room, high + room

    def place(value: float) -> float:
        return 100 * (value - low) / (high - low)

    rows = []
    for k, (subset, decision) in enumerate(comparison.subsets.items()):
        mean = verdict.means[k]
        rows.append(
            {
                "name": subset_name(outcome, subset),
                "decision": decision,
                "best": k == verdict.best,
                "beyond": verdict.beyond(k),
                "left": place(mean - half),
                "width": place(mean + half) - place(mean - half),
                "mean": place(mean),
                "seeds": [place(value) for value in seeds[subset]],
                "value": number(outcome.by, mean),
                "gain": gain(outcome, k) if k else "",
                "rated": rated["subsets"][subset] if rated else None,
            }
        )
    best = comparison.subsets[outcome.best] if outcome.best else None
    scale = 100 if outcome.by in FRACTIONS else 1
    rules = f"{study.asked.dataset}/decisions/{best}.yaml"
    return {
        "name": comparison.name,
        "sentence": sentence(outcome, study.asked.seeds),
        "comparison": comparison,
        "by": NAMES[outcome.by][0],
        "higher": SCORES[outcome.by],
        "metrics": [_metric_row(outcome, score) for score in outcome.verdicts],
        "few_films": "" if comparison.films_apart else FEW_FILMS.partition(": ")[2].capitalize() + ".",
        "rows": rows,
        "ticks": [{"x": place(at / scale), "text": text} for at, text in figures.marks(low * scale, high * scale)],
        "best": best,
        "save": best and shlex.join(
            ["clipmill", "decide", study.asked.dataset, "--rules", rules, "--name", comparison.name]
        ),
        "rated": rated,
        "videos": _videos(study, outcome),
    }  # fmt: skip


def _metric_row(outcome: Outcome, score: str) -> dict[str, Any]:
    return {
        "name": NAMES[score][0],
        "subsets": [with_interval(outcome, score, place) for place in range(len(outcome.comparison.subsets))],
        "held_out": number(score, outcome.held_out[score]) if score in outcome.held_out else "",
    }


def _videos(study: Study, outcome: Outcome) -> list[list[dict[str, str]]]:
    """Some held-out clips, each beside what the first seed's models made of it, as data URIs: as many as a page can
    carry."""
    root = study.folder / outcome.comparison.name
    clips = (root / "held-out.txt").read_text().split()
    found: list[list[dict[str, str]]] = []
    left = _EMBEDDED_BYTES
    for clip in clips:
        files = {"the clip": root / "videos" / "held-out" / f"{clip}.mp4"}
        files |= {
            subset_name(outcome, subset): root / "videos" / subset / f"{clip}-0.mp4"
            for subset in outcome.comparison.subsets
        }
        if not all(path.exists() for path in files.values()):
            continue
        left -= sum(path.stat().st_size for path in files.values())
        if found and left < 0:
            break
        found.append([{"name": name, "data": _embedded(path)} for name, path in files.items()])
        if len(found) == _CLIPS:
            break
    return found


def _embedded(path: Path) -> str:
    return "data:video/mp4;base64," + base64.b64encode(path.read_bytes()).decode()

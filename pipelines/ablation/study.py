"""A study: subsets of a dataset, a trial for each subset and seed, what came out, and a page about it.

    STUDY/study.json               what was asked, and what is compared; written once all trials are laid out
    STUDY/train.yaml               what every trial trains, with every default
    STUDY/NAME/held-out.txt        clips that nobody trains on; NAME is the axis, or `decisions`
    STUDY/NAME/SUBSET-SEED/        the trials (`model.evaluation.trial`)
    STUDY/NAME/videos/SUBSET/      what their models made of the held-out clips
    STUDY/results.json, report.html

The same call goes on with a study that was stopped; what is asked differently is refused.
"""

import json
import math
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import pyarrow.compute as pc

from curation.dataset.copies import note_copy
from curation.dataset.versions import Versions
from curation.dataset.video_identity import VIDEO_COLUMNS, video_ids
from curation.plural import plural
from curation.rules.rules import Rules, parse_rules, write_share
from curation.scorers.captions.kinds import CAPTION_ORDER
from curation.storage.tars import TarWriter
from curation.stored_records import DamagedRecord, parse_record
from pipelines.ablation.draws import SHARES, Draw, DrawError, ablate, axis_subsets, draw
from pipelines.ablation.trials import Load, Progress, Start, TrialError, last_word, run_trials
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import export_name, job_decision, read_decision, read_rows, saved_name
from pipelines.catalog.decisions.shared_split import with_saved_split
from pipelines.catalog.queries import clip_columns
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.queries.clip_list import places_of
from pipelines.catalog.rows.corrected_rows import corrected_clips
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import crop_limit
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.records import decided
from pipelines.catalog.verdicts.split import TRAIN, split_of
from pipelines.export.shards.update import update
from pipelines.export.shards.write import export
from pipelines.selection.clip import Clip

# ----------------------------------------------------------------------------------------------------------------------
# What a study may conclude from its scores, and what is within the noise.
#
# Subsets are compared within each seed, which is a block: its models share their start, their noise and their share of
# the dataset. What is left after the means of subsets and seeds is the noise, and Tukey's honest significant difference
# says how far two of all subsets are apart by chance, in 95 % of studies at most.

CONFIDENCE = 0.95


@dataclass(frozen=True)
class Verdict:
    """Of subsets, the first one being that which the others are measured against."""

    means: list[float]
    gains: list[float]
    """Over the first subset; more is better, whatever the score."""
    margin: float
    """Subsets whose means are less apart than this do not differ beyond the noise."""
    best: int | None
    """The subset to take; None: no difference that helps to choose is beyond the noise."""

    def beyond(self, subset: int) -> int:
        """1: better than the first subset, -1: worse, 0: within the noise."""
        gain = self.gains[subset]
        return 0 if abs(gain) <= self.margin else int(math.copysign(1, gain))


def judge(
    scores: Sequence[Sequence[float]], *, higher_is_better: bool, nested: bool, metrics: int = 1, step: float = 0.0
) -> Verdict:
    """Compare subsets.

    Args:
        scores: (subsets, seeds), at least two of each.
        nested: each subset is a stricter choice from the one before it. Then the mildest one is taken that is not
            worse than the best by more than the standard error of a difference.
        metrics: how many metrics are judged; the confidence holds for all of them together (Bonferroni).
        step: the smallest change of a score that is a count, such as one video of 24. The noise is at least that,
            even where all seeds happen to agree.
    """
    table = np.asarray(scores, np.float64) * (1 if higher_is_better else -1)
    subsets, seeds = table.shape
    means = table.mean(1)
    noise = table - means[:, None] - table.mean(0) + table.mean()
    freedom = (subsets - 1) * (seeds - 1)
    variance = max(float((noise**2).sum()) / freedom, step**2)
    error = math.sqrt(variance / seeds)  # of a mean
    margin = _range(subsets, freedom, 1 - (1 - CONFIDENCE) / metrics) * error
    gains = means - means[0]
    best = int(means.argmax())
    if nested:
        good = [k for k in range(subsets) if gains[k] > margin and means[k] >= means[best] - math.sqrt(2) * error]
        chosen = good[0] if good else None
    else:
        apart = all(means[best] - means[k] > margin for k in range(subsets) if k != best)
        chosen = best if apart else None
    plain = means if higher_is_better else -means
    return Verdict(plain.tolist(), gains.tolist(), margin, chosen)


@cache
def _range(subsets: int, freedom: int, confidence: float) -> float:
    """The largest of all differences that chance makes, in standard errors of a mean."""
    from scipy.stats import studentized_range  # half a second to import

    return float(studentized_range.ppf(confidence, subsets, freedom))


# ----------------------------------------------------------------------------------------------------------------------

FRACTIONS = ("static", "cuts", "bars")
SCORES = dict.fromkeys(("fvd", "motion_distance", *FRACTIONS, "frame_distance"), False) | {"psnr_db": True}
"""What a trial can measure, and whether more is better. The first one that shows a best subset decides."""
ONLY_SHOWN = "psnr_db"
"""PSNR rewards a model that does not move, so it neither recommends a subset nor speaks against one."""
_TIMED_CLIPS = 16
_SAMPLE_KEYS = ("source_id", "width", "height", "frames", "rate_fps", "duration_s", "motion_coarse", "camera")


class StudyError(ValueError):
    """A study that cannot be made or gone on with. The message is one plain sentence with the way out."""


@dataclass(frozen=True)
class Asked:
    """What a study compares, and how."""

    dataset: str
    axes: tuple[str, ...] = ()
    decisions: tuple[str, ...] = ()
    train: str | None = None
    """A run file of `clipmill train`; None: the tiny model."""
    recipe: str | None = None
    """What stands in it."""
    seeds: int = 3
    held_out: int = 64
    clips: int | None = None
    extends: str | None = None
    """The decision whose clips the axes narrow; None: the job's."""


@dataclass(frozen=True)
class Comparison:
    """Subsets that are compared with each other: those of an axis, or decisions."""

    name: str
    nested: bool
    subsets: dict[str, str]
    """Name -> the decision whose clips it has. The first one is what the others are measured against."""
    shards: dict[str, str]
    """Name -> the decision in whose shards they are."""
    size: int = 0
    held_out: int = 0
    films_apart: bool = True
    """As `Draw.films_apart`."""


@dataclass(frozen=True)
class Study:
    """Everything but the results."""

    folder: Path
    asked: Asked
    comparisons: tuple[Comparison, ...]
    load: Load
    at_once: int
    epochs: float
    unusable: str

    def trial(self, comparison: Comparison, subset: str, seed: int) -> Path:
        """The folder of a trial."""
        return self.folder / comparison.name / f"{subset}-{seed}"

    def trials(self) -> list[Path]:
        """All of them, seed by seed, so that a study that is stopped early has compared something."""
        return [
            self.trial(each, subset, seed)
            for seed in range(self.asked.seeds)
            for each in self.comparisons
            for subset in each.subsets
        ]


def prepare(asked: Asked, folder: Path, start: Start, say: Callable[[str], None] = lambda text: None) -> Study:
    """Lay a study out, or open the one that is there. Nothing is trained yet.

    Raises:
        StudyError: it was asked differently, or there are too few clips.
        TrialError: what is to be trained does not fit the clips or the memory.
        RulesError, DatasetError, SchemaError: a dataset, an axis or a decision that cannot be used.
    """
    if (there := _opened(folder)) is not None:
        if there.asked != asked:
            then, now = asdict(there.asked), asdict(asked)
            changed = {name: f"{then[name]} then, {now[name]} now" for name in now if then[name] != now[name]}
            if "recipe" in changed:
                changed["recipe"] = "the run file says something else"
            differ = "; ".join(f"{name}: {how}" for name, how in changed.items())
            raise StudyError(f"{folder} holds a study that was asked differently ({differ}); choose another --output")
        return there
    dataset = Dataset(asked.dataset)
    comparisons = [_axis(dataset, axis, asked.extends) for axis in asked.axes]
    if asked.decisions:
        comparisons.append(_decisions(dataset, asked.decisions))
    say("writing the clips")
    places = {}
    for name in dict.fromkeys(decision for each in comparisons for decision in each.shards.values()):
        if not _exported_clips(dataset, name):
            raise DatasetError(f"{dataset}: decision {name!r} keeps no clip whose media is there")
        places[name] = os.path.abspath(dataset.storage.url(f"shards/{name}")) if dataset.storage.is_local else (
            dataset.storage.url(f"shards/{name}")
        )  # fmt: skip
    say("timing a few steps")
    survey = _survey(asked.train, list(places.values()), folder, start)
    note_copy(dataset.storage, folder, "study")  # it gets the held-out clips as files
    usable, film = frozenset(survey["usable"]), _films(dataset)
    laid_out = []
    for each in comparisons:
        subsets = {name: _kept(dataset, decision) & usable for name, decision in each.subsets.items()}
        drawn = _drawn(each.name, subsets, film, asked, survey["batch"])
        _lay_out(each, drawn, places, folder)
        laid_out.append(_with_draw(each, drawn))
    made = _study(folder, asked, laid_out, survey)
    said = asdict(made)
    del said["folder"]
    _write(folder / "study.json", json.dumps({"version": 1, **said}, indent=1) + "\n")
    return made


def _opened(folder: Path) -> Study | None:
    """The study in a folder, if there is one. Raises StudyError for a damaged one."""
    path = folder / "study.json"
    if not path.exists():
        return None
    try:
        said = parse_record(dict, path.read_bytes(), path, key="version")
        return parse_record(Study, said | {"folder": folder}, path)
    except DamagedRecord as error:
        raise StudyError(f"{error}; remove {folder}, or choose another --output") from None


def _axis(dataset: Dataset, axis: str, extends: str | None) -> Comparison:
    """The paper's nested subsets of a score. All axes share the shards of the decision that they narrow."""
    made = [summary["name"] for summary in ablate(dataset, axis, extends)]
    names = [write_share(share).removesuffix("%") if share else "all" for share in SHARES]
    base = extends or job_decision(dataset)["name"]
    shards = export_name(dataset, base) if saved_name(dataset, base) else made[0]
    return Comparison(axis.replace(":", "-"), True, dict(zip(names, made, strict=True)), dict.fromkeys(names, shards))


def _decisions(dataset: Dataset, names: Sequence[str]) -> Comparison:
    for name in names:
        read_decision(dataset, name)  # says which there are
    shards = {name: export_name(dataset, name) for name in names}
    return Comparison("decisions", False, {name: name for name in names}, shards)


def _exported_clips(dataset: Dataset, name: str) -> int:
    """Export a decision, or update its shards in the format that they have."""
    versions = Versions(dataset.storage, name)
    if versions.newest():
        update(dataset, name)
    else:
        export(dataset, name)
    return sum(index["clips"] for index in versions.listing().values())


def estimate(asked: Asked, folder: Path, start: Start, say: Callable[[str], None] = lambda text: None) -> Study:
    """Return the study that `prepare` would lay out, and write nothing that stays. Raises as `prepare`.

    The steps are timed on a few clips. All others count as usable.
    """
    if _opened(folder) is not None:
        return prepare(asked, folder, start, say)
    dataset = Dataset(asked.dataset)
    scores = open_catalog(dataset).now()
    compared: dict[str, dict[str, Rules]] = {}
    for axis in asked.axes:
        compared[axis.replace(":", "-")] = axis_subsets(dataset, axis, asked.extends)
    if asked.decisions:
        records = {name: read_decision(dataset, name) for name in asked.decisions}
        compared["decisions"] = {name: parse_rules(each, scores=scores.filterable) for name, each in records.items()}
    kept = {
        name: {subset: _training_clips(scores, rules, subset) for subset, rules in subsets.items()}
        for name, subsets in compared.items()
    }
    first, rules = next(iter(next(iter(compared.values())).items()))
    sample = sorted(next(iter(kept.values()))[first])[:_TIMED_CLIPS]
    if not sample:
        raise StudyError(f"{dataset}: {first} keeps no clip to train on")
    say("timing a few steps")
    beside = next(each for each in folder.absolute().parents if each.exists())  # which a cluster's nodes share too
    with TemporaryDirectory(prefix=".ablate-", dir=beside) as temporary:
        _write_sample(scores, rules, sample, Path(temporary) / "sample.tar")
        survey = _survey(asked.train, [f"{temporary}/sample.tar"], Path(temporary), start)
    unusable, film = set(sample) - set(survey["usable"]), _films(dataset)
    comparisons = []
    for name, subsets in kept.items():
        each = Comparison(name, name != "decisions", {subset: subset for subset in subsets}, {})
        usable = {subset: clips - unusable for subset, clips in subsets.items()}
        comparisons.append(_with_draw(each, _drawn(name, usable, film, asked, survey["batch"])))
    if unusable:
        survey["unusable"] += f", in a sample of {plural(len(sample), 'clip')}"
    return _study(folder, asked, comparisons, survey)


def _training_clips(scores: Snapshot, rules: Rules, name: str) -> frozenset[str]:
    """Return the ids of the clips that these rules would give a trainer."""
    bounds = resolve(scores, with_saved_split(scores.dataset, rules, name))
    found: set[str] = set()
    for rows in decided(scores, bounds, split=split_of(bound.rule for bound in bounds)):
        is_used = pc.field("keep") & (pc.field("split") == TRAIN) if "split" in rows.column_names else pc.field("keep")
        found.update(rows.filter(is_used)["clip_id"].to_pylist())
    return frozenset(found)


def _write_sample(scores: Snapshot, rules: Rules, clip_ids: list[str], path: Path) -> None:
    """Write these clips as one shard, as they are delivered."""
    limit = crop_limit(resolve(scores, rules))
    with path.open("wb") as file, TarWriter(file) as tar:
        for row in clip_columns.rows(scores, places_of(scores, clip_ids)):
            clip = Clip(scores.dataset, row, limit)
            facts = {key: clip[key] for key in _SAMPLE_KEYS} | {key: row[key] for key in CAPTION_ORDER if row.get(key)}
            tar.add(f"{clip.clip_id}.mp4", clip.read_bytes())
            tar.add(f"{clip.clip_id}.json", json.dumps(facts).encode())
            tar.add(f"{clip.clip_id}.txt", (clip.caption or "").encode())


def _films(dataset: Dataset) -> dict[str, str]:
    table = corrected_clips(dataset, VIDEO_COLUMNS)
    return dict(zip(table["clip_id"].to_pylist(), video_ids(table).to_pylist(), strict=True))


def _drawn(name: str, subsets: dict[str, frozenset[str]], film: dict[str, str], asked: Asked, batch: int) -> Draw:
    try:
        return draw(subsets, film, seeds=asked.seeds, held_out=asked.held_out, most=asked.clips, batch=batch)
    except DrawError as error:
        raise StudyError(f"{name}: {error}") from None


def _with_draw(comparison: Comparison, drawn: Draw) -> Comparison:
    return replace(comparison, size=drawn.size, held_out=len(drawn.held_out), films_apart=drawn.films_apart)


def _study(folder: Path, asked: Asked, comparisons: list[Comparison], survey: dict[str, Any]) -> Study:
    load = Load(survey["steps"], survey["train_s"], max(each.held_out for each in comparisons), survey["video_s"])
    epochs = survey["samples"] / min(each.size for each in comparisons)
    return Study(folder, asked, tuple(comparisons), load, survey["at_once"], epochs, survey["unusable"])


def _survey(train: str | None, shards: list[str], folder: Path, start: Start) -> dict[str, Any]:
    """What the model's side says of the clips and of the cost. Raises TrialError with what it refuses."""
    _write(folder / "asked.json", json.dumps({"train": train, "shards": shards}))
    (folder / "survey.json").unlink(missing_ok=True)
    process = start("survey", folder.absolute(), 0)
    try:
        code = process.wait()
    except BaseException:
        process.terminate()
        raise
    if code:
        raise TrialError(last_word(folder, code))
    return dict(json.loads((folder / "survey.json").read_text()))


def _lay_out(comparison: Comparison, drawn: Draw, places: dict[str, str], folder: Path) -> None:
    """Write the trials of a comparison."""
    root = folder.absolute() / comparison.name
    _write(root / "held-out.txt", "\n".join(drawn.held_out) + "\n")
    first = next(iter(comparison.subsets))
    for subset, seeds in drawn.clips.items():
        for seed, clips in enumerate(seeds):
            _write(root / f"{subset}-{seed}" / "clips.txt", "\n".join(clips) + "\n")
            trial = {
                "train": "../../train.yaml",
                "shards": [places[comparison.shards[subset]]],
                "only": "clips.txt",
                "held_out_shards": [places[comparison.shards[first]]],
                "held_out": "../held-out.txt",
                "seed": seed,
                "videos": f"../videos/{subset}",
            }
            _write(root / f"{subset}-{seed}" / "trial.json", json.dumps(trial, indent=1) + "\n")


def _kept(dataset: Dataset, decision: str) -> frozenset[str]:
    table = read_rows(dataset, decision, ["clip_id", "keep"])
    return frozenset(table.filter(pc.field("keep"))["clip_id"].to_pylist())


def _write(path: Path, text: str) -> None:
    """A file that is whole or absent."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f".{path.name}.partial")
    partial.write_text(text, encoding="utf-8")
    partial.rename(path)


# ---- results ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Outcome:
    """What came out of a comparison."""

    comparison: Comparison
    by: str
    """The score that decides."""
    scores: dict[str, dict[str, list[float]]]
    """Score -> subset -> one number a seed."""
    verdict: Verdict
    """Of the score that decides; without a best subset if another score finds that one worse than the first."""
    verdicts: dict[str, Verdict] = field(default_factory=dict)
    """Of each score by itself."""
    held_out: dict[str, float] = field(default_factory=dict)
    """The fractions among the held-out clips themselves."""

    @property
    def best(self) -> str | None:
        """The subset to take, if the study shows one."""
        return None if self.verdict.best is None else list(self.comparison.subsets)[self.verdict.best]


def run(study: Study, start: Start, at_once: int, show: Callable[[Progress], None]) -> list[Outcome]:
    """Run what is left of the trials, and write results.json. Raises TrialError."""
    run_trials(study.trials(), study.load, start, at_once, show)
    found = [_outcome(study, each) for each in study.comparisons]
    said = [asdict(each) | {"best": each.best} for each in found]
    finite = json.loads(json.dumps(said), parse_constant=lambda _: None)  # a trial that diverged has a loss of NaN
    _write(study.folder / "results.json", json.dumps(finite, indent=1) + "\n")
    return found


def _read_result(trial: Path) -> dict[str, Any]:
    path = trial / "result.json"
    return parse_record(dict, path.read_bytes(), path)


def _outcome(study: Study, comparison: Comparison) -> Outcome:
    results = {
        subset: [_read_result(study.trial(comparison, subset, seed)) for seed in range(study.asked.seeds)]
        for subset in comparison.subsets
    }
    everywhere = [name for name in SCORES if all(name in each for seeds in results.values() for each in seeds)]
    if not everywhere:
        raise StudyError(f"{study.folder}: the trials of {comparison.name} have no score in common; see their logs")
    scores = {name: {subset: [r[name] for r in seeds] for subset, seeds in results.items()} for name in everywhere}
    any_result = next(iter(results.values()))[0]
    return _judged(comparison, scores, any_result.get("held_out", {}))


def _judged(comparison: Comparison, scores: dict[str, dict[str, list[float]]], held_out: dict[str, float]) -> Outcome:
    """The first score whose best subset is not worse than the first subset by another score decides."""
    deciding = [name for name in scores if name != ONLY_SHOWN]
    verdicts = {
        name: judge(
            list(subsets.values()),
            higher_is_better=SCORES[name],
            nested=comparison.nested,
            metrics=max(1, len(deciding)),
            step=1 / comparison.held_out if name in FRACTIONS else 0.0,
        )
        for name, subsets in scores.items()
    }
    for name in deciding:
        best = verdicts[name].best
        if best is not None and not any(_is_worse(verdicts[other], best) for other in deciding):
            return Outcome(comparison, name, scores, verdicts[name], verdicts, held_out)
    by = next(iter(scores))
    return Outcome(comparison, by, scores, replace(verdicts[by], best=None), verdicts, held_out)


def _is_worse(verdict: Verdict, subset: int) -> bool:
    """Than the first subset; the first itself is worse if any other beats it."""
    if subset == 0:
        return any(verdict.beyond(other) > 0 for other in range(len(verdict.gains)))
    return verdict.beyond(subset) < 0


# ----------------------------------------------------------------------------------------------------------------------
# What people prefer: the study of `clipmill evaluate study`, on the videos of a comparison.
#
# Every held-out clip is shown once for each pair of subsets, by the models of one seed, and the seeds take turns.

_COMMAND = [sys.executable, "-P", "-m", "pipelines.commands.main", "evaluate", "study"]


def folder_of(study: Study, comparison: Comparison) -> Path:
    """Where the study with raters is."""
    return study.folder / comparison.name / "raters"


def make(study: Study, comparison: Comparison) -> Path:
    """Make the study with raters, unless it is there. Raises StudyError."""
    made = folder_of(study, comparison)
    if not made.exists():
        places = []
        for subset in comparison.subsets:
            chosen = made.with_name("raters-videos") / subset
            chosen.mkdir(parents=True, exist_ok=True)
            clips = (made.parent / "held-out.txt").read_text().split()
            for place, clip in enumerate(clips):
                video = made.parent / "videos" / subset / f"{clip}-{place % study.asked.seeds}.mp4"
                link = chosen / f"{clip}.mp4"
                if video.exists() and not link.is_symlink():
                    link.symlink_to(video.absolute())
            places.append(f"{subset}={chosen}")
        _run("make", *places, "-o", str(made))
    return made


def ratings(study: Study, comparison: Comparison) -> dict[str, Any] | None:
    """Elo of each subset with its interval, and the votes; None before the first vote. Raises StudyError."""
    made = folder_of(study, comparison)
    if not (made / "votes.jsonl").exists():
        return None
    found = json.loads(_run("score", str(made), "--json"))
    rated = next(iter(found["ratings"].values()))
    votes = sum(each["wins"] for each in rated.values())
    return {"subsets": rated, "votes": votes, "tasks": found["tasks"], "done": found["tasks_done"]} if votes else None


def _run(*arguments: str) -> str:
    done = subprocess.run([*_COMMAND, *arguments], capture_output=True, text=True)
    if done.returncode:
        raise StudyError(done.stderr.strip().rpartition("\n")[2].removeprefix("Error: "))
    return done.stdout

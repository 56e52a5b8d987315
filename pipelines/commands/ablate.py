"""`clipmill ablate`: the subsets of the paper's appendix E.2, and the whole experiment on them."""

import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import reduce
from math import ceil
from pathlib import Path
from typing import Any

import click

from curation.cluster.connection import ClusterError, cluster
from curation.fetch.path_option import LocalPath
from curation.plural import plural
from curation.rules.choices import choices_of, with_changes
from curation.rules.presets import on_top_of
from curation.rules.rules import parse_rules
from pipelines.ablation import page
from pipelines.ablation import study as raters
from pipelines.ablation.draws import ablate
from pipelines.ablation.page import FEW_FILMS
from pipelines.ablation.study import Asked, Outcome, Study, StudyError, estimate, prepare, run
from pipelines.ablation.trials import Progress, Start, TrialError, is_done, start_here, start_on_ray
from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name, read_decision
from pipelines.catalog.words.formatting import clock, count, counted
from pipelines.commands._on_cluster import in_parts
from pipelines.commands.decide import as_table, plainly
from pipelines.commands.film_bar import FilmBar
from pipelines.job.resources.share import NOTHING, Claim, Need


@click.command("ablate", context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("dataset")
@click.option(
    "--axis",
    help="motion, aesthetic, similarity, text, or any numeric score or column; several with commas. "
    "NAME:high or NAME:low says which end is better.",
)
@click.option(
    "--extends", metavar="NAME", help="The decision that an axis narrows; none: all stored clips.  [default: the job's]"
)
@click.option("--decisions", help="Compare decisions instead, e.g. clean,paper. Held-out clips come from the first.")
@click.option("--train", type=LocalPath(exists=True, dir_okay=False), help="Train this run file of `clipmill train`.")
@click.option("--tiny", is_flag=True, help="Train a tiny model, for two CPU cores.")
@click.option(
    "-o", "--output", type=LocalPath(path_type=Path), help="Folder of the study.  [default: runs/ablate-AXIS]"
)
@click.option("--seeds", type=click.IntRange(2), default=3, show_default=True, help="Models per subset.")
@click.option("--held-out", type=click.IntRange(4), default=64, show_default=True, help="Clips to evaluate on.")
@click.option(
    "--clips", type=click.IntRange(1), help="Training clips per model.  [default: a seed's part of the smallest subset]"
)
@click.option("--jobs", type=click.IntRange(1), help="Models trained in parallel.  [default: one per GPU or CPU core]")
@click.option("--ray", "on_ray", is_flag=True, help="Train on a Ray cluster, as many at once as fit.")
@click.option("--address", metavar="HEAD:PORT", help="The Ray cluster.  [default: RAY_ADDRESS, or one started here]")
@click.option("--gpus", type=click.IntRange(0), default=0, show_default=True, help="With --ray: GPUs per model.")
@click.option(
    "--raters", "with_raters", is_flag=True, help="Also create a human preference study, and count its votes."
)
@click.option("--save", help="Save the recommended filters as a decision of this name.")
@click.option("--plan", is_flag=True, help="Check data and memory, estimate the time, and write nothing.")
@click.pass_context
@plainly
def command(
    context: click.Context, dataset: str, axis: str | None, decisions: str | None, train: str | None, tiny: bool,
    extends: str | None, **options: Any,
) -> None:  # fmt: skip
    """Does a threshold help the model? Train on subsets of DATASET, and compare.

    \b
      clipmill ablate DATASET --axis motion                   only write the subsets, as decisions
      clipmill ablate DATASET --axis motion --tiny            the whole experiment in miniature
      clipmill ablate DATASET --axis motion,text --train run.yaml --save mine
      clipmill ablate DATASET --decisions default,paper --train run.yaml

    An axis has four nested subsets: the kept clips with the score, and without the worst 12.5, 25 and 50 %. With
    --train or --tiny a model is trained on equally many clips of each, for every seed. All make videos from the same
    clips, which none has seen, and which every subset would keep. The study's report.html says which threshold to
    take, or that the differences are within the noise.

    The same command resumes after an interruption.
    """
    axes = tuple(dict.fromkeys(each.strip() for each in (axis or "").split(",") if each.strip()))
    named = tuple(dict.fromkeys(each.strip() for each in (decisions or "").split(",") if each.strip()))
    if not axes and not named:
        raise click.UsageError("say what to compare: --axis motion, or --decisions A,B")
    if decisions is not None and len(named) < 2:
        raise click.UsageError("--decisions: name at least two, as --decisions default,paper")
    if train and tiny:
        raise click.UsageError("give either --train RUN.yaml or --tiny")
    if not train and not tiny:
        given = [
            name for name in options if context.get_parameter_source(name) is not click.core.ParameterSource.DEFAULT
        ]
        if named or given:
            raise click.UsageError("nothing is trained without --train RUN.yaml or --tiny")
        with in_parts():
            for each in axes:
                for record in ablate(dataset, each, extends):
                    click.echo(as_table(record).splitlines()[0])
        return
    if options["save"]:
        check_name(options["save"])
    folder = options["output"] or Path("runs") / "-".join(["ablate", *axes, *named]).replace(":", "-")
    asked = Asked(
        Dataset(dataset).storage.url(), axes, named, train and str(Path(train).absolute()),
        train and Path(train).read_text(encoding="utf-8", errors="replace"), options["seeds"], options["held_out"],
        options["clips"], extends,
    )  # fmt: skip
    try:
        with ExitStack() as open_things:
            start: Start = start_here
            if options["on_ray"] or options["address"]:
                open_things.enter_context(cluster(options["address"]))
                start = start_on_ray(options["gpus"])
                open_things.enter_context(_fair_share(options["gpus"]))
            lay_out = estimate if options["plan"] else prepare
            study = lay_out(asked, folder, start, lambda text: click.echo(f"{text} ...", err=True))
            at_once = len(study.trials()) if start is not start_here else options["jobs"] or study.at_once
            click.echo(_planned(study, at_once))
            if not options["plan"]:
                _run(study, start, at_once, options["with_raters"], options["save"])
    except (StudyError, TrialError, ClusterError) as error:
        click.echo(f"error: {error}", err=True)
        sys.exit(2)


@contextmanager
def _fair_share(gpus: int) -> Iterator[None]:
    """Make running jobs leave room for trials with so many GPUs each."""
    from pipelines.job.cluster.membership import Membership

    with Membership(None, click.echo) as member:
        member.negotiate(Claim(Need(1), Need(gpus) if gpus else NOTHING))
        yield


def _planned(study: Study, at_once: int) -> str:
    """What is going to be trained, and how long that takes."""
    lines = [
        f"{each.name}: {len(each.subsets)} subsets x {plural(study.asked.seeds, 'seed')} of "
        f"{counted(each.size, 'clip')}; "
        f"{count(each.held_out)} more are held out"
        for each in study.comparisons
    ]
    if not all(each.films_apart for each in study.comparisons):
        lines.append(FEW_FILMS)
    if study.unusable:
        lines.append(f"left out of all: {study.unusable}")
    trials = study.trials()
    if left := sum(not is_done(each) for each in trials):
        seconds = ceil(left / at_once) * study.load.seconds
        lines.append(
            f"{left} {'more ' * (left < len(trials))}models of {clock(study.load.seconds)} each, {min(at_once, left)} "
            f"at once: about {clock(seconds)}; each sees its clips {study.epochs:.1f} times"
        )
    return "\n".join(lines)


def _run(study: Study, start: Start, at_once: int, with_raters: bool, save: str | None) -> None:
    trials = study.trials()
    with FilmBar(len(trials), "models") as bar:

        def show(progress: Progress) -> None:
            bar.seen(progress.done)
            if progress.finished is not None:
                left = f", about {clock(progress.left_s)} left" if progress.left_s else ""
                name = progress.finished.relative_to(study.folder)
                bar.print(f"{name} is done: {progress.ended} of {plural(progress.trials, 'model')}{left}", error=True)

        outcomes = run(study, start, at_once, show)
    rated = {}
    for each in study.comparisons:
        if with_raters:
            made = raters.make(study, each)
            command = f"clipmill evaluate study serve {shlex.quote(str(made))}"
            click.echo(f"{each.name}: for the raters, {command}; then this command again")
        rated[each.name] = raters.ratings(study, each)
    report = study.folder / "report.html"
    report.write_text(page.render(study, outcomes, rated), encoding="utf-8")
    for outcome in outcomes:
        click.echo(_told(outcome, study.asked.seeds))
    if save:
        click.echo(_saved(study, outcomes, save))
    click.echo(report)


def _told(outcome: Outcome, seeds: int) -> str:
    """A comparison for a terminal."""
    lines = [f"{outcome.comparison.name}, by {page.NAMES[outcome.by][0]}:"]
    for place, subset in enumerate(outcome.comparison.subsets):
        better = f"better by {page.gain(outcome, place)}" if place else ""
        mean = page.number(outcome.by, outcome.verdict.means[place])
        lines.append(f"  {page.subset_name(outcome, subset):<26} {mean:>10}  {better}".rstrip())
    for score in outcome.verdicts:
        if score != outcome.by:
            lines.append(f"  {page.NAMES[score][0]}:")
            for place, subset in enumerate(outcome.comparison.subsets):
                lines.append(f"    {page.subset_name(outcome, subset):<26} {page.with_interval(outcome, score, place)}")
    return "\n".join([*lines, page.sentence(outcome, seeds)])


def _saved(study: Study, outcomes: list[Outcome], name: str) -> str:
    """Save what the comparisons recommend as one decision."""
    chosen = [each.comparison.subsets[each.best] for each in outcomes if each.best is not None]
    if not chosen:
        return f"decision {name} is not saved: there is nothing to recommend"
    clips = clips_of(study.asked.dataset)
    known = clips.catalog.now().filterable
    saved = [parse_rules(read_decision(clips.dataset, each), scores=known) for each in chosen]
    combined = replace(reduce(on_top_of, saved), among=saved[0].among)
    for each in saved:  # each may have manual choices
        combined = with_changes(combined, choices_of(each))
    return as_table(clips.decide(combined, name))

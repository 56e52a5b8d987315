"""`clipmill plan`: what a corpus will cost."""

import math
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from curation.plural import plural
from pipelines.catalog.words.formatting import count, counted, size
from pipelines.commands.curate import refuse
from pipelines.job.plan import HOURS_PER_YEAR, CorpusPlan, Node, PlanError, make_plan, measured
from pipelines.spec import SpecError, read_spec
from pipelines.spec.presets import with_preset


class _Number(click.FloatRange):
    """A number between two others, which `nan` is not, though it is outside of no range."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number: float = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value!r} is not a number.", param, ctx)
        return number


@click.command("plan", context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("spec")
@click.option("--measured", "sample", required=True, metavar="DATASET", help="Finished dataset to take the rates from.")
@click.option(
    "--decision", metavar="NAME", help="Decision of the measured dataset: plan the models only for the clips it keeps."
)
@click.option("--years", type=_Number(1e-6, 1e9), help="Years of video in the corpus; the paper's had 212.")
@click.option("--hours", type=_Number(0.001, 1e13), help="Hours of video in the corpus.")
@click.option("--nodes", type=click.IntRange(1, 10**6), help="Number of nodes.")
@click.option(
    "--within", "days", type=_Number(0.001, 1e6), metavar="DAYS", help="Time limit; sets the number of nodes."
)
@click.option("--node-cpus", type=_Number(1, 1e5), default=16.0, show_default=True, help="CPUs per node.")
@click.option("--node-gpus", type=_Number(0, 1e5), default=0.0, show_default=True, help="GPUs per node.")
@click.option("--gpu-memory", type=_Number(1, 1e5), metavar="GB", help="Memory of one GPU; by default, enough.")
@click.option("--price", type=_Number(0, 1e9), help="Price of one node per hour.")
@click.option(
    "--token-price",
    type=(_Number(0, 1e9), _Number(0, 1e9)),
    metavar="READ WRITTEN",
    help="Price of a million input tokens and of a million output tokens at the caption server.",
)
@click.option("--header-crop/--no-header-crop", default=None, help="Replaces shards.header_crop of SPEC.")
def plan_command(
    spec: str, sample: str, decision: str | None, years: float | None, hours: float | None, nodes: int | None,
    days: float | None, node_cpus: float, node_gpus: float, price: float | None,
    token_price: tuple[float, float] | None, gpu_memory: float | None = None, header_crop: bool | None = None,
) -> None:  # fmt: skip
    """Estimate the time, nodes and cost of curating a corpus with SPEC, and name the bottleneck.

    The rates come from a dataset that the same SPEC has made of a sample of the corpus. With --decision, the models are
    planned as `clipmill score --decision` runs them: only on the clips that it keeps.
    """
    from pipelines.catalog.dataset import Dataset, DatasetError

    if (years is None) == (hours is None):
        refuse("say how much video there is: --years or --hours")
    if nodes is not None and days is not None:
        refuse("--nodes and --within: give one, the other follows")
    try:
        video_hours = hours if hours is not None else (years or 0.0) * HOURS_PER_YEAR
        within_h = None if days is None else 24 * days
        node = Node(node_cpus, node_gpus, price, token_price, gpu_memory or math.inf)
        job = with_preset(read_spec(spec))
        if header_crop is not None:
            shards = job.shards.model_copy(update={"header_crop": "on" if header_crop else "off"})
            job = job.model_copy(update={"shards": shards})
        rates = measured(job, Dataset(sample), decision)
        found = make_plan(job, rates, video_hours, node, nodes=nodes, within_h=within_h)
    except (PlanError, SpecError, DatasetError, OSError) as error:
        refuse(str(error))
    show(found, rates.video_s, decision)
    for stage, (scored, wanted) in rates.scaled.items():
        click.echo(f"{stage}: scored {counted(scored, 'clip')} of the sample, and is planned for {count(wanted)}")
    if within_h is not None and found.total_hours > within_h:
        click.echo(
            f"warning: the work of single processes does not fit into {plural(within_h / 24, 'day')}, "
            "however many nodes there are"
        )


def show(plan: CorpusPlan, video_s: float, decision: str | None = None) -> None:
    """Print a plan."""
    console = Console(highlight=False)
    table = Table("actors of", "stages", "CPU h", "fraction", "actors", "alone", "balanced", box=None)
    for column in table.columns[2:]:
        column.justify, column.no_wrap = "right", True
    for group in plan.groups:
        share = f"{100 * group.cpu_hours / plan.cpu_hours:.1f} %"
        row = [group.name, ", ".join(group.stages), count(group.cpu_hours), share, str(group.actors)]
        table.add_row(*row, _span(group.hours), str(group.balanced))
    console.print(table)
    console.soft_wrap = True  # a narrow terminal must not part a number from its unit
    console.print()
    after_hours = sum(step.cpu_hours for step, _ in plan.after)
    total = f"{count(plan.video_hours)} h of video, {count(plan.cpu_hours + after_hours)} CPU hours"
    console.print(f"projection: {total}, by the rates of {video_s / 3600:.2f} h of video")
    console.print(f"CPU hours          {count(plan.cpu_hours)} in the actors, {count(after_hours)} after scoring")
    if on_gpus := [f"{group.name} {count(group.gpu_hours)}" for group in plan.groups if group.gpu_hours]:
        console.print(f"GPU hours          {', '.join(on_gpus)}")
    elif plan.gpus:
        console.print("GPU hours          not counted: the sample ran on no GPU. Curate it on one to plan with them.")
    console.print(
        f"as the spec is     {_span(plan.hours)} on {plural(plan.nodes, 'node')}; {plan.bottleneck} is the bottleneck"
    )
    if plan.hours > 1.5 * plan.balanced_hours:
        actors = {group.name: group.balanced for group in plan.groups}[plan.bottleneck]
        key = _KEYS.get(plan.bottleneck, f"resources.scorers.{plan.bottleneck}.actors")
        console.print(f"                   first set {key} to {actors}")
    if plan.partitions > 1:
        console.print(f"partitions         {plan.partitions} at once (`curate --partition`), then `merge`")
    console.print()  # the rows from here on add up
    console.print(f"actors as balanced {_span(plan.balanced_hours)}" + _price(plan))
    if plan.driver_hours > plan.balanced_hours:
        console.print(f"waiting            {_span(plan.driver_hours - plan.balanced_hours)} for the driver to commit")
    for title, on_driver in (("in tasks", False), ("on one process", True)):
        for number, (step, hours) in enumerate(each for each in plan.after if each[0].on_driver == on_driver):
            work = "" if on_driver else f" ({count(round(step.cpu_hours))} CPU hours)"
            console.print(f"{'' if number else title:<19}{step.name}: {_span(hours)}{work}")
    cost = "" if plan.total_cost is None else f", costs {count(plan.total_cost)}"
    console.print(f"in all             {_span(plan.total_hours)}{cost}")
    kept = "" if decision is None else f", kept by decision {decision}"
    made = f"{counted(round(plan.clips), 'clip')}, {count(plan.clip_hours)} h"
    console.print(f"comes out          {made}{kept}")
    console.print(f"storage            {size(round(sum(plan.disk)))}: {plan.disk}")
    for name in plan.unexported:
        console.print(
            f"                   the sample has no shards of {name}; export them, as cropped clips are larger"
        )
    if plan.tokens is not None:
        cost = "" if plan.tokens_cost is None else f", cost {count(plan.tokens_cost)}"
        read, written = (count(round(number)) for number in plan.tokens)
        console.print(f"captions' server   {read} tokens read, {written} written{cost}")


_KEYS = {"text": "scores.text.actors", "sources": "resources.source_actors"} | {
    stage: f"resources.{stage}.actors" for stage in ("speech", "flow", "captions", "images")
}


def _span(hours: float) -> str:
    if hours >= 2 * HOURS_PER_YEAR:
        return f"{count(round(hours / HOURS_PER_YEAR))} years"
    if hours < 1:
        return f"{60 * hours:.0f} min"
    return f"{hours / 24:.1f} days" if hours >= 48 else f"{hours:.1f} h"


def _price(plan: CorpusPlan) -> str:
    gpus = f", {plural(plan.gpus, 'GPU')}" if plan.gpus else ""
    return gpus + ("" if plan.cost is None else f", costs {count(plan.cost)}")

"""`clipmill plan`: what a corpus will cost."""

import math
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from curation.gpu_peaks import PEAK_TFLOPS
from curation.plural import plural
from pipelines.catalog.words.formatting import count, counted, size
from pipelines.commands.curate import refuse
from pipelines.job.plan import HOURS_PER_YEAR, CorpusPlan, Node, make_plan
from pipelines.job.rates import PlanError, Rates, measured, with_estimates
from pipelines.spec import SpecError, read_spec
from pipelines.spec.checks import stored_checks
from pipelines.spec.presets import with_preset

_UNBALANCED = 1.5  # times the balanced plan's hours, from which the spec's actors are the limit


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
@click.option(
    "--gpu", "card", type=click.Choice(list(PEAK_TFLOPS), case_sensitive=False), default="H100", show_default=True,
    metavar="NAME", help="Card for which models are estimated that have run on no GPU, such as L4 or A100.",
)  # fmt: skip
@click.option("--gpu-memory", type=_Number(1, 1e5), metavar="GB", help="Memory of one GPU; by default, enough.")
@click.option("--price", type=_Number(0, 1e9), help="Price of one node per hour.")
@click.option(
    "--token-price",
    type=(_Number(0, 1e9), _Number(0, 1e9)),
    metavar="READ WRITTEN",
    help="Price of a million input tokens and of a million output tokens at the caption server.",
)
@click.option("--header-crop/--no-header-crop", default=None, help="Replaces shards.header_crop of SPEC.")
@click.option("--details", is_flag=True, help="Also print each stage and step.")
def plan_command(
    spec: str, sample: str, decision: str | None, years: float | None, hours: float | None, nodes: int | None,
    days: float | None, node_cpus: float, node_gpus: float, price: float | None,
    token_price: tuple[float, float] | None, card: str, gpu_memory: float | None, header_crop: bool | None,
    details: bool,
) -> None:  # fmt: skip
    """Estimate the time, nodes and cost of curating a corpus with SPEC, and name the bottleneck.

    The rates come from a dataset that was curated from a sample of the corpus. Models that have run on no GPU there are
    estimated from their arithmetic. With --decision, the models are planned as `clipmill score --decision` runs them:
    only on the clips that it keeps.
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
        job = read_spec(spec)
        if job.scores.checks == "auto":
            job = job.with_checks(stored_checks(sample) or "off")
        job = with_preset(job)
        if header_crop is not None:
            shards = job.shards.model_copy(update={"header_crop": "on" if header_crop else "off"})
            job = job.model_copy(update={"shards": shards})
        rates = measured(job, Dataset(sample), decision)
        if node_gpus:
            rates = with_estimates(job, rates, PEAK_TFLOPS[card])
        found = make_plan(job, rates, video_hours, node, nodes=nodes, within_h=within_h)
    except (PlanError, SpecError, DatasetError, OSError) as error:
        refuse(str(error))
    click.echo(f"time   {_time(found)}\ncost   {_cost(found)}\nlimit  {_limit(found)}\nuses   {_use(found)}")
    if rates.estimated:
        click.echo(f"estimated for the {card} from the models' arithmetic, not measured: {', '.join(rates.estimated)}")
    if details:
        _show_details(found, rates)
    if within_h is not None and found.total_hours > within_h:
        click.echo(
            f"warning: the work of single processes does not fit into {plural(within_h / 24, 'day')}, "
            "however many nodes there are"
        )


def _time(plan: CorpusPlan) -> str:
    return f"{_span(plan.total_hours)} for {count(plan.video_hours)} h of video, on {plural(plan.nodes, 'node')}"


def _cost(plan: CorpusPlan) -> str:
    parts = [] if plan.total_cost is None else [f"{count(plan.total_cost)} for the nodes"]
    if plan.tokens_cost is not None:
        parts.append(f"{count(plan.tokens_cost)} for tokens")
    parts.append(f"{count(plan.all_cpu_hours)} CPU hours")
    if plan.gpu_hours:
        parts.append(f"{count(plan.gpu_hours)} GPU hours")
    return f"{', '.join(parts)}, {size(round(sum(plan.disk)))} of storage"


def _limit(plan: CorpusPlan) -> str:
    slowest = next(group for group in plan.groups if group.name == plan.bottleneck)
    if plan.hours > _UNBALANCED * plan.balanced_hours:
        key = _KEYS.get(slowest.name, f"resources.scorers.{slowest.name}.actors")
        advice = f"set {key} to {slowest.balanced}" if not slowest.gpu_hours else f"set {key} to auto"
        return f"the spec's actors for {slowest.name}: first {advice}, or it takes {_span(plan.hours)}"
    if plan.driver_hours > plan.balanced_hours:
        return "the driver, which commits each video; more nodes do not help"
    if plan.balanced_hours > plan.cpu_hours / plan.cpus:
        largest = max(plan.groups, key=lambda group: group.gpu_hours)
        return f"the GPUs: {largest.gpu_hours / plan.gpu_hours:.0%} of their time goes to {largest.name}"
    largest = plan.groups[0]
    work = "decoding, cutting and scoring" if largest.name == "sources" else largest.name
    return f"the cores: {largest.cpu_hours / plan.cpu_hours:.0%} of their time goes to {work}"


def _use(plan: CorpusPlan) -> str:
    cores = f"{count(math.ceil(plan.cpu_hours / plan.balanced_hours))} of {counted(round(plan.cpus), 'core')}"
    if plan.partitions > 1:
        cores += f" in {counted(plan.partitions, 'partition')}"
    if not plan.gpus:
        return cores
    if not plan.gpu_hours:
        return f"{cores} and none of {counted(round(plan.gpus), 'GPU')}: no model of this job runs on one"
    gpus = f"{count(math.ceil(plan.gpu_hours / plan.balanced_hours))} of {counted(round(plan.gpus), 'GPU')}"
    return f"{cores} and {gpus}; one GPU stays busy with {counted(math.ceil(plan.cpu_hours / plan.gpu_hours), 'core')}"


def _show_details(plan: CorpusPlan, rates: Rates) -> None:
    console = Console(highlight=False)
    console.print()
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
    console.print(f"projection         by the rates of {rates.video_s / 3600:.2f} h of video")
    after_hours = plan.all_cpu_hours - plan.cpu_hours
    console.print(f"CPU hours          {count(plan.cpu_hours)} in the actors, {count(after_hours)} after scoring")
    if on_gpus := [f"{group.name} {count(group.gpu_hours)}" for group in plan.groups if group.gpu_hours]:
        console.print(f"GPU hours          {', '.join(on_gpus)}")
    if plan.partitions > 1:
        console.print(f"partitions         {plan.partitions} at once (`curate --partition`), then `merge`")
    console.print()  # the rows from here on add up
    console.print(f"actors as balanced {_span(plan.balanced_hours)}")
    if plan.driver_hours > plan.balanced_hours:
        console.print(f"waiting            {_span(plan.driver_hours - plan.balanced_hours)} for the driver to commit")
    for title, on_driver in (("in tasks", False), ("on one process", True)):
        for number, (step, hours) in enumerate(each for each in plan.after if each[0].on_driver == on_driver):
            work = "" if on_driver else f" ({count(round(step.cpu_hours))} CPU hours)"
            console.print(f"{'' if number else title:<19}{step.name}: {_span(hours)}{work}")
    console.print(f"in all             {_span(plan.total_hours)}")
    kept = "" if rates.decision is None else f", kept by decision {rates.decision}"
    made = f"{counted(round(plan.clips), 'clip')}, {count(plan.clip_hours)} h"
    console.print(f"comes out          {made}{kept}")
    console.print(f"storage            {size(round(sum(plan.disk)))}: {plan.disk}")
    for name in plan.unexported:
        console.print(
            f"                   the sample has no shards of {name}; export them, as cropped clips are larger"
        )
    if plan.tokens is not None:
        read, written = (count(round(number)) for number in plan.tokens)
        console.print(f"captions' server   {read} tokens read, {written} written")
    for stage, (scored, wanted) in rates.scaled.items():
        console.print(f"{stage}: scored {counted(scored, 'clip')} of the sample, and is planned for {count(wanted)}")


_KEYS = {"text": "scores.text.actors", "sources": "resources.source_actors"} | {
    stage: f"resources.{stage}.actors" for stage in ("inspect", "speech", "flow", "captions", "images")
}


def _span(hours: float) -> str:
    if hours >= 2 * HOURS_PER_YEAR:
        return f"{count(round(hours / HOURS_PER_YEAR))} years"
    if hours < 1:
        return f"{60 * hours:.0f} min"
    return f"{hours / 24:.1f} days" if hours >= 48 else f"{hours:.1f} h"

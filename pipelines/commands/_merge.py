"""`clipmill merge`: join partitions or unrelated datasets."""

import shlex

import click

from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.scores.trims import recorded_yield_s
from pipelines.catalog.words.formatting import clip_count, clock, count
from pipelines.changes.merging.merge import Merged, Options, merge
from pipelines.changes.removal.parts import uses_parts
from pipelines.commands.curate import running

_IN_PARTS = "in the parts: keep these, or merge again with --copy"


@click.command("merge", context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("parts", nargs=-1, required=True, metavar="DATASET...")
@click.option("-o", "--output", required=True, metavar="OUT", help="Folder or URL of the merged dataset.")
@click.option("--copy", is_flag=True, help="Copy the clips of partitions also where they cannot be hard-linked.")
@click.option("--shards", is_flag=True, help="Write the shards of the job's decision, as `clipmill curate` does.")
@click.option("--partial", is_flag=True, help="Continue without the partitions that are missing or unfinished.")
@click.option("--mixed-models", is_flag=True, help="Accept a column whose scores are from different models.")
@click.option(
    "--address", metavar="HEAD:PORT", help="Run on this Ray cluster (default: RAY_ADDRESS, else this machine)."
)
def command(parts: tuple[str, ...], output: str, address: str | None, **options: bool) -> None:
    """Combine the partitions of a job, or unrelated datasets, into one dataset.

    DATASET is a folder, a URL or a glob such as 's3://clips/run/part-*'. It is only read. OUT gets its own clips,
    on one disk as hard links. A video that is in two parts counts once, and near-duplicates are found across parts.
    Edits, manual choices and removals carry over, and decisions are made again on all clips.

    Run it again after a part has changed, or to add parts. A merge that was stopped is resumed by the same command.
    """
    with running() as show:
        merged = merge(parts, output, Options(**options), address, show)
    click.echo("\n".join(_summary(merged)))


def _summary(merged: Merged) -> list[str]:
    storage, name = merged.dataset.storage, merged.spec.decision.name
    record = read_decision(merged.dataset, name)
    clips, seconds = record["clips"], record["seconds"]
    copies = f" (copies in other parts, which count once: {count(merged.copies)})" if merged.copies else ""
    export = shlex.join(["clipmill", "export", storage.root, "--decision", name])
    lines = {
        "parts": count(len(merged.parts.parts)),
        "videos": count(merged.videos) + copies,
        "clips": f"{count(clips['candidates'])}, {clock(seconds['candidates'])}",
        "kept": f"{clip_count(clips['kept'])}, {clock(recorded_yield_s(record))}, by decision {name}",
        "media": _IN_PARTS if uses_parts(merged.dataset) else "its own, so it does not need the parts",
        "shards": storage.url(f"shards/{name}") if merged.spec.shards.write else f"to write them: {export}",
        "dataset": storage.url(),
        "report": storage.url("report.html"),
    }
    return [f"{label:<9}{text}" for label, text in lines.items()]

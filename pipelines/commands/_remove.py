"""`clipmill remove` and `clipmill prune`: show what will be deleted, ask, and delete it."""

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

import click

from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.words.formatting import clip_count, clock, count, counted, size
from pipelines.changes.removal.plan import Deletion, Trace
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import Incomplete, remove_videos
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.decide import plainly

_LISTED = 20
_yes = click.option("-y", "--yes", is_flag=True, help="Do not ask.")
_dry_run = click.option("--dry-run", is_flag=True, help="Show what would be deleted, and change nothing.")


@click.command("remove")
@click.argument("dataset")
@click.argument("sources", nargs=-1, required=True, metavar="SOURCE...")
@_yes
@_dry_run
@on_address
@plainly
def remove_command(dataset: str, sources: tuple[str, ...], yes: bool, dry_run: bool, address: str | None) -> None:
    """Remove videos from DATASET: from its own files, and from the exports, latents and samples made of them.

    SOURCE is a path or URL, a file name, a pattern such as '*/trailers/*', a source_id, or the clip_id of one of the
    video's clips. The video is listed in DATASET/removed.jsonl, so that `clipmill curate` does not add it again.
    What remains is named: the video file unless it was uploaded, and trained weights.
    The exit code is 1 if a copy of the footage remains.

    The video is also removed from the parts of a merged dataset, and from the datasets that were merged from DATASET.
    """
    try:
        with in_parts(address):
            done = remove_videos(dataset, sources, dry_run, partial(_ask, _removal_lines, yes, dry_run), _show)
    except Incomplete as error:
        _show("")
        click.echo(f"error: {error}", err=True)
        sys.exit(1)
    _show("")
    if not dry_run:
        if not done.done_before:
            click.echo(f"removed {_videos(done)} and {clip_count(done.clips)}")
        if -1 in (*done.parts.values(), *done.merged.values()):
            click.echo("warning: run this again when the datasets that were not found are back", err=True)
        if -1 in done.exports.values():
            click.echo("warning: if a folder that was not found has moved, export to it again, or delete it", err=True)


@click.command("prune")
@click.argument("dataset")
@click.argument("decisions", nargs=-1, required=True, metavar="DECISION...")
@_yes
@_dry_run
@on_address
@plainly
def prune_command(dataset: str, decisions: tuple[str, ...], yes: bool, dry_run: bool, address: str | None) -> None:
    """Free disk space: delete the media of the clips that every DECISION drops. Their scores stay.

    Pruned clips can no longer be played, scored or exported; later decisions drop them with the reason `pruned`.
    Clips that a dataset merged from this one keeps are spared.
    """
    with in_parts(address):
        done = prune_clips(dataset, decisions, dry_run, partial(_ask, _pruning_lines, yes, dry_run), _show)
    _show("")
    if done.clips and not dry_run:
        click.echo(f"pruned {clip_count(done.clips)}, {size(done.bytes)}")


def _videos(deletion: Deletion) -> str:
    return counted(len(deletion.sources), "video")


def _removal_lines(plan: Deletion) -> list[str]:
    lines = [f"To remove: {_videos(plan)} with {clip_count(plan.clips)}, {clock(plan.seconds)}, {size(plan.bytes)}"]
    lines = [f"Already removed: {_videos(plan)}"] if plan.done_before else lines
    lines += [f"  {uri}" for uri in plan.sources[:_LISTED]]
    lines += [f"  and {count(len(plan.sources) - _LISTED)} more"] * (len(plan.sources) > _LISTED)
    lines += ["Shards to rewrite:"] * bool(plan.shards)
    lines += [f"  {folder}: {clip_count(n)}" for folder, n in plan.shards.items()]
    lines += ["Videos with near-duplicates of these clips, which are not removed:"] * bool(plan.similar)
    lines += [f"  {uri}: {clip_count(n)}" for uri, n in list(plan.similar.items())[:_LISTED]]
    lines += [f"  and {count(len(plan.similar) - _LISTED)} more"] * (len(plan.similar) > _LISTED)
    if plan.similar:
        lines.append("Certain copies that are dropped stay dropped. Name these videos too to delete them.")
    if plan.namesakes:
        lines += [
            "Other videos that had the same path, which are not removed:",
            *(f"  {uri}" for uri in plan.namesakes),
        ]
    related = {
        "Parts that this dataset was merged from:": plan.parts,
        "Datasets that were merged from it:": plan.merged,
    }
    for title, datasets in related.items():
        if datasets:
            lines.append(title)
        for place, n in datasets.items():
            lines.append(
                f"  {place}: " + (clip_count(n) if n >= 0 else "not found, or another copy's; it may still hold them")
            )
    return [*lines, *_trace_lines("To delete:", plan.deleted), *_trace_lines("What remains:", plan.remaining)]


def _trace_lines(title: str, traces: Sequence[Trace]) -> list[str]:
    """Return a line for each place, but only for the first of many that hold the same."""
    lines, seen = [], Counter[str]()
    for trace in traces:
        seen[trace.what] += 1
        if trace.remains or seen[trace.what] <= _LISTED:
            lines.append(f"  {trace.place}: {trace.what}")
    if len(lines) < len(traces):
        lines.append(f"  and {count(len(traces) - len(lines))} more")
    return [title, *lines] if lines else []


def _pruning_lines(plan: Deletion) -> list[str]:
    spared = [f"  {clip_count(n)} spared for the merged dataset {place}" for place, n in plan.merged.items()]
    if not plan.clips:
        other = "other " if spared else ""
        return [f"Nothing to prune: no {other}clip with media is dropped by all of these decisions.", *spared]
    lines = [f"To delete: the media of {clip_count(plan.clips)}, {clock(plan.seconds)}, {size(plan.bytes)}"]
    for name, n in plan.decisions.items():
        lines.append(f"  decision {name} keeps {count(n)} of them, and cannot export them afterwards")
    return lines + spared


def _ask(lines: Callable[[Deletion], list[str]], yes: bool, dry_run: bool, plan: Deletion) -> bool:
    _show("")
    click.echo(without_secrets("\n".join(lines(plan))))
    if yes or dry_run or plan.done_before or not (plan.sources or plan.clips):
        return True
    try:
        if click.confirm("This cannot be undone. Continue?"):
            return True
    except click.Abort:
        if not sys.stdin.isatty():
            click.echo()
            raise DatasetError("nothing was deleted; add --yes where no one can answer") from None
    click.echo("nothing was deleted", err=True)
    sys.exit(1)


def _show(step: str) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{step}", nl=False, err=True)

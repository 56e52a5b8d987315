"""`clipmill export --for TRAINER`: its options, and what it prints."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.words.formatting import clock, count, counted, percent
from pipelines.trainers.formats.all import TRAINERS

if TYPE_CHECKING:
    from pipelines.trainers.plan import ExportPlan
    from pipelines.trainers.write import Written

_OPTIONS = {
    "trainer": click.option(
        "--for", "trainer", type=click.Choice(list(TRAINERS)), help="Write this trainer's format, not shards."
    ),
    "output": click.option(
        "-o", "--output", metavar="FOLDER", help="Output folder or URL. An earlier export there is updated."
    ),
    "model": click.option("--model", help="Model to train: wan, minimax-h3, ... [default: the trainer's first]."),
    "caption": click.option(
        "--caption",
        metavar="WHICH",
        help="source, merged, short, long, spatial, temporal, none, or a list of your own (.csv, .xlsx ...) "
        "[default: the first caption that each clip has].",
    ),
    "caption_template": click.option(
        "--caption-template",
        metavar="TEXT",
        help="Compose captions from columns, as in '{trigger}, {caption} {camera} {dialogue}'; or 'model' for the "
        "model's ready template [default for minimax-h3, hunyuan-video-1.5 and kandinsky-5].",
    ),
    "piece_captions": click.option(
        "--piece-captions/--no-piece-captions",
        default=None,
        help="Caption each piece of a clip with the job's captioner [default: where a template is used].",
    ),
    "trigger": click.option(
        "--trigger", default="", metavar="WORD", help="Prefix for every caption that lacks it; replaces [trigger]."
    ),
    "frames": click.option(
        "--frames", metavar="N,N,...", help="With --for or --buckets: clip lengths in frames [default: those that fit]."
    ),
    "size": click.option(
        "--size",
        metavar="WxH",
        help="Shards: scale and crop every clip to this size. "
        "With --for or --buckets: maximum frame area [default: the model's size, or 1920x1080].",
    ),
    "exact_size": click.option(
        "--exact-size", metavar="WxH", help="Crop every clip to this size, and leave out smaller ones."
    ),
    "max_sizes": click.option(
        "--max-sizes",
        type=click.IntRange(0),
        metavar="N",
        help="At most N sizes, for fuller buckets. A clip may then lose 45 % of its image, not 10 %. 0: no limit.  "
        "[default: as in the folder, else 0]",
    ),
    "real_size": click.option(
        "--real-size", is_flag=True, help="Size enlarged and soft clips by their real resolution."
    ),
    "even_motion": click.option(
        "--even-motion", is_flag=True, help="Interpolate frames where the new frame rate would cause judder."
    ),
    "batch_size": click.option(
        "--batch-size",
        type=click.IntRange(1),
        help="simpletuner: batch size x GPUs x accumulation steps; smaller buckets are repeated [default: 4].",
    ),
    "split": click.option(
        "--split", type=click.Choice(["train", "validation"]), help="Of a decision with splits [default: train]."
    ),
    "restore_deleted": click.option(
        "--restore-deleted", is_flag=True, help="Write the videos again that you deleted from the folder."
    ),
    "dry_run": click.option("--dry-run", is_flag=True, help="Show the buckets, and write nothing."),
}
ONLY_FOR_TRAINERS = _OPTIONS.keys() - {"size", "even_motion", "frames"}


def options(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options of this export, which it hands to `run`."""
    for option in reversed(_OPTIONS.values()):
        command = option(command)
    return command


def is_wanted(context: click.Context, of_shards: set[str]) -> bool:
    """Whether the export is one for a trainer. `of_shards`: options that are not for this kind.

    Raises:
        UsageError: options of both kinds, or no folder to write to.
    """
    typed = {name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    wanted = "trainer" in typed
    wrong = typed & (of_shards if wanted else ONLY_FOR_TRAINERS)
    if wrong:
        names = ", ".join(sorted(max(each.opts, key=len) for each in context.command.params if each.name in wrong))
        raise click.UsageError(f"{names}: not {'together with' if wanted else 'without'} --for TRAINER")
    if wanted and not typed & {"output", "dry_run"}:
        raise click.UsageError("give the folder to write to, -o FOLDER; or --dry-run, to look at the buckets first")
    return wanted


def run(dataset: Dataset, name: str, chosen: dict[str, Any]) -> None:
    """Show or write the export. Exit code 1 if some clips could not be read."""
    # Half a second, which `clipmill decide` and its like, whose module this one belongs to, need not wait.
    from pipelines.spec.changes import job_models
    from pipelines.trainers.run import Order, export_for, preview

    order = Order(
        trainer=chosen["trainer"],
        decision=name,
        model=chosen["model"],
        caption=chosen["caption"],
        trigger=chosen["trigger"],
        lengths=parse_lengths(chosen["frames"]),
        size=parse_size(chosen["size"]),
        even_motion=chosen.get("even_motion", False),
        batch_size=chosen.get("batch_size"),
        split=chosen.get("split") or "train",
        exact_size=parse_size(chosen.get("exact_size"), "--exact-size"),
        caption_template=chosen.get("caption_template"),
        piece_captions=chosen.get("piece_captions"),
        job_models=job_models,
        max_sizes=chosen.get("max_sizes"),
        real_size=chosen.get("real_size", False),
        restore_deleted=chosen.get("restore_deleted", False),
        columns=chosen.get("columns"),
        renew=chosen.get("renew", False),
    )
    folder = chosen["output"] or None
    if chosen["dry_run"] or folder is None:
        click.echo(as_table(preview(dataset, order, folder)))
        return
    with click.progressbar(length=1, label="clips", file=sys.stderr, hidden=not sys.stderr.isatty()) as bar:

        def show(done: int, clips: int) -> None:
            bar.length = clips
            bar.update(done - bar.pos)

        plan, written = export_for(dataset, order, folder, show)
    click.echo(as_table(plan))
    click.echo(_outcome(written, folder))
    click.echo(f"next: {TRAINERS[order.trainer].next_step(folder)}")
    if len(written.left_out) > len(plan.left_out):
        click.echo("some clips could not be read: see left-out.csv", err=True)
        sys.exit(1)


def as_table(plan: ExportPlan) -> str:
    """The buckets of an export for a terminal, what is lost, and what other lengths would keep."""
    lines = [f"{'size x frames':<18} {'clips':>8} {'video':>9}"]
    for bucket, (clips, seconds) in plan.buckets().items():
        lines.append(f"{bucket.name:<18} {count(clips):>8} {clock(seconds):>9}")
    lines.append(f"used: {clock(plan.used_s)} of {clock(plan.all_s)} ({percent(plan.used_s / plan.all_s)})")
    for reason, (clips, seconds) in plan.reasons().items():
        lines.append(f"left out: {clock(seconds)} of {counted(clips, 'clip')}, {reason}")
    if plan.model:
        lines.append(f"lengths for {plan.model.name}, {plan.model.rate_fps} fps, and what they keep:")
        for lengths, seconds in {plan.lengths: plan.used_s, **plan.others}.items():
            these = "  (these)" * (lengths == plan.lengths)
            lines.append(f"  --frames {','.join(map(str, lengths)):<14} {clock(seconds):>9}{these}")
    if plan.template:
        lines.append(f"a caption: {plan.captions(plan.clips[0])[0]}")
    lines += [f"note: {note}" for note in plan.notes]
    return "\n".join(lines)


def _outcome(written: Written, folder: str) -> str:
    there, removed = written.there, written.removed
    said = [f"{folder}: {counted(written.written, 'clip')} written"]
    said += [f"{count(there)} were there"] * bool(there) + [f"{count(removed)} removed"] * bool(removed)
    if written.of_others:
        said.append(f"{count(written.of_others)} from other datasets stay")
    if written.captions_kept:
        said.append(f"{counted(written.captions_kept, 'caption')} left as you changed them")
    if written.captions_restored:
        said.append(f"{count(written.captions_restored)} deleted captions written again")
    if written.caches_deleted:
        said.append(f"{counted(written.caches_deleted, 'outdated file')} of the trainer's cache deleted (cache again)")
    said += [f"your caption {name} fits no video now and is not used" for name in written.captions_unused]
    if written.uncaptioned:
        said.append(f"{counted(written.uncaptioned, 'piece')} could not be captioned and have their clip's caption")
    said += [f"your changed file is now {name}" for name in written.set_aside]
    return ", ".join(said)


def parse_lengths(text: str | None) -> tuple[int, ...] | None:
    if text is None:
        return None
    if not re.fullmatch(r"\d+(,\d+)*", text):
        raise click.BadParameter(f"{text!r}: give numbers of frames, as in 33,81", param_hint="--frames")
    return tuple(map(int, text.split(",")))


def parse_size(text: str | None, option: str = "--size") -> tuple[int, int] | None:
    if text is None:
        return None
    if not (found := re.fullmatch(r"([1-9]\d*)x([1-9]\d*)", text)):
        raise click.BadParameter(f"{text!r}: give width and height, as in 832x480", param_hint=option)
    return int(found[1]), int(found[2])

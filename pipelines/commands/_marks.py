"""`clipmill marks`: list the marks that recur in a dataset's videos, and confirm or dismiss one."""

import sys

import click

from curation.fetch.member import file_name
from curation.plural import plural
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.words.formatting import some_of
from pipelines.choices.review.marks import find_marks, settle_mark
from pipelines.choices.video_choices import repairs_words
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.decide import plainly


@click.command("marks")
@click.argument("dataset")
@click.option("--confirm", type=int, metavar="NUMBER", help="Make this mark an overlay in all of its videos.")
@click.option(
    "--dismiss", type=int, metavar="NUMBER", help="Stop treating this mark as an overlay in the videos that show it."
)
@click.option("--learn", is_flag=True, help="Learn the marks again, as after you have drawn a box.")
@on_address
@plainly
def command(dataset: str, confirm: int | None, dismiss: int | None, learn: bool, address: str | None) -> None:
    """List the logos and watermarks that recur in the videos of DATASET.

    They are learned from the overlays that were found or drawn, and searched for in all other videos. The dashboard's
    Marks page shows them. `clipmill edit undo` takes a confirmation or dismissal back.
    """
    if (confirm is not None) + (dismiss is not None) + learn > 1:
        raise click.UsageError("give only one of --confirm, --dismiss and --learn")
    place, number = Dataset(dataset), dismiss if confirm is None else confirm
    with in_parts(address):
        marks = find_marks(place, _show, learn=learn)
    if number is None:
        for number, mark in enumerate(marks, 1):
            box = ",".join(f"{side:.2f}" for side in mark.template.sides)
            click.echo(f"{number}  {box}  {mark.words}")
            for state, rows in mark.by_state.items():
                click.echo(f"     {state}: {some_of([file_name(row['source_uri']) for row in rows])}")
        if not marks:
            click.echo("no mark recurs; to add one, draw its box with `clipmill edit overlay`, then add --learn")
    elif not 1 <= number <= len(marks):
        raise DatasetError(f"no mark of {dataset} has the number {number}; list them first")
    elif change := settle_mark(place, marks[number - 1], present=confirm is not None):
        click.echo(f"change {change.number}: {change.words}")
        click.echo(repairs_words(Edits(place).refresh(), change, "default"))
    else:
        click.echo(f"nothing to change; {marks[number - 1].words}")


def _show(done: int, videos: int) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r{done} of {plural(videos, 'video')}", nl=done == videos, err=True)

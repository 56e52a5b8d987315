"""`clipmill find`: clips by words, or by what they are like."""

import json
from typing import Any

import click

from curation.fetch.member import file_name
from curation.fetch.path_option import LocalPath
from curation.url_secrets import public
from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.words.formatting import clock
from pipelines.choices.clip_changes import changing
from pipelines.choices.writes import save_set
from pipelines.commands.decide import as_table, plainly
from pipelines.search.find import Question, finder_of, is_clip_id, told

_TOLD = ("clip_id", "source_uri", "start_s", "duration_s")
_MIN_PROBABILITY = click.option(
    "--min-probability", type=click.FloatRange(0, 1), help="The search's cut-off [default: 0.5]."
)
_MIN_SIMILARITY = click.option(
    "--min-similarity",
    type=click.FloatRange(-1, 1),
    help="Search by the plain cosine, not by probability, with this cut-off; -1 for none.",
)


@click.command("find")
@click.argument("dataset")
@click.argument("words", required=False, default="")
@click.option(
    "--like",
    type=LocalPath(),
    multiple=True,
    metavar="CLIP_ID|IMAGE",
    help="A clip of the dataset, or a file; repeatable.",
)
@click.option("--not", "without", multiple=True, metavar="WORDS", help="What the clips do not show; repeatable.")
@click.option("-n", "most", type=click.IntRange(1, 100_000), default=20, show_default=True, help="How many clips.")
@click.option("--captions", is_flag=True, help="Search captions and transcripts instead of embeddings.")
@_MIN_PROBABILITY
@_MIN_SIMILARITY
@click.option("--save", "name", metavar="NAME", help="Save the results above the cut-off as a set and a decision.")
@click.option("--exact", is_flag=True, help="Read every embedding instead of using the index, as --save does.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per clip.")
@click.option("--address", metavar="HEAD:PORT", help="Search, and build the index, on this Ray cluster.")
@plainly
def command(
    dataset: str,
    words: str,
    like: tuple[str, ...],
    without: tuple[str, ...],
    most: int,
    captions: bool,
    name: str | None,
    as_json: bool,
    min_similarity: float | None = None,
    address: str | None = None,
    min_probability: float | None = None,
    exact: bool = False,
) -> None:
    """Search DATASET by text (WORDS), by a clip or by an image; the best matches come first.

    \b
        clipmill find out "a dog runs on a beach" --not "text overlay"
        clipmill find out --like holiday.jpg -n 500 --save beaches
        clipmill export out --decision beaches

    --save keeps the matches that the job's decision keeps. All of them can be part of any rules:
    `found: {in: [beaches]}`.
    """
    if min_similarity is not None and min_probability is not None:
        raise click.UsageError("give either --min-probability or --min-similarity")
    if name is not None:
        check_name(name)
    if address:
        from pipelines.commands._on_cluster import on_cluster

        click.get_current_context().with_resource(on_cluster(address))
    opened = clips_of(dataset)
    if name is not None:  # what is saved is found among the clips that are there then
        click.get_current_context().with_resource(changing(opened.dataset))
    snapshot = opened.catalog.now()
    finder = finder_of(snapshot, say=lambda line: click.echo(line, err=True))
    clips = list(filter(is_clip_id, like))
    pictures = [each for each in like if each not in clips]
    by_cosine = min_similarity is not None
    question = Question(words, clips, pictures, without, captions, by_cosine=by_cosine)
    found = finder.find(question, most, exact=exact or name is not None)
    for note in found.notes:
        click.echo(note, err=True)
    rows = told(snapshot, found.places)
    matches = found.matching(min_similarity if by_cosine else min_probability)
    if not rows:
        click.echo("nothing found", err=True)
        return
    results = [
        {"likeness": likeness} | {key: row[key] for key in _TOLD} | {"match": likeness >= matches.cutoff}
        for row, likeness in zip(rows, found.likeness, strict=True)
    ]
    lines, count = list(map(json.dumps if as_json else _line, public(results))), len(matches.places)
    for line in lines[:count]:
        click.echo(line)
    option = "--min-similarity" if by_cosine else "--min-probability"
    more = "; raise -n for more" if count == most else f"; {option} moves it"
    click.echo(f"--- cut-off {matches.cutoff:g}: {count} of these {len(rows)} match{more} ---", err=True)
    for line in lines[count:]:
        click.echo(line)
    if name is not None:
        if not count:
            raise DatasetError(f"no clip reaches the cut-off, so {name} was not saved; lower it with {option}")
        rules = save_set(opened.dataset, name, [row["clip_id"] for row in rows[:count]], matches.likeness)
        click.echo(as_table(opened.decide(rules.as_short_data(), name)), err=as_json)


def _line(clip: dict[str, Any]) -> str:
    film = file_name(clip["source_uri"])
    return f"{clip['likeness']:.3f}  {clip['clip_id']}  {film}  {clock(clip['start_s'])} + {clock(clip['duration_s'])}"

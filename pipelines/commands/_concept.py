"""`clipmill concept`: a score for what clips show."""

import shlex
from collections.abc import Sequence

import click
import pyarrow.compute as pc

from curation.fetch.path_option import LocalPath
from curation.plural import plural
from curation.scorers.concepts.classifier import LIKELY
from pipelines.api.whole_job import run_models
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.words.formatting import count
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.curate import running
from pipelines.commands.decide import as_table, plainly
from pipelines.job.status.summary import failed_scores
from pipelines.search import concept, examples

_EXAMPLE = {"type": LocalPath(), "multiple": True, "metavar": "CLIP_ID|IMAGE"}


@click.command("concept")
@click.argument("dataset")
@click.argument("name", required=False)
@click.option("--text", metavar="WORDS", help="What the clips show.")
@click.option("--yes", help="A clip or an image that shows it; repeatable.", **_EXAMPLE)  # type: ignore[arg-type]
@click.option("--no", help="One that does not; repeatable.", **_EXAMPLE)  # type: ignore[arg-type]
@click.option("--reset", help="Take an example back; repeatable.", **_EXAMPLE)  # type: ignore[arg-type]
@click.option("--ask", metavar="QUESTION", help="A yes-or-no question for the captioner's model, in place of these.")
@click.option("--decision", metavar="NAME", help="Embed, or ask about, only the clips that this decision keeps.")
@click.option("--delete", is_flag=True, help="Delete the concept, its column and its examples.")
@on_address
@plainly
def command(
    dataset: str,
    name: str | None,
    text: str | None,
    yes: tuple[str, ...],
    no: tuple[str, ...],
    reset: tuple[str, ...],
    ask: str | None,
    decision: str | None,
    delete: bool,
    address: str | None,
) -> None:
    """Give the clips of DATASET the score NAME: the probability that they show something.

    \b
        clipmill concept out person --text "a person"
        clipmill concept out hero --yes CLIP_ID --yes hero.png --no CLIP_ID
        clipmill concept out outdoors --ask "Is this filmed outdoors?"

    Rules use it like any score: `person: {min: 0.5}`. Examples add to those that NAME has, and can be combined with
    --text. NAME alone applies the answers from Browse. Without NAME, the dataset's concepts are listed.
    """
    opened = Dataset(dataset)
    given = concept.definition(text, ask, yes=yes, no=no, reset=reset, decision=decision)
    if (name is None and delete) or ((name is None or delete) and given != concept.Definition()):
        raise click.UsageError("--delete takes a NAME and no other option" if delete else "give the concept a NAME")
    if name is None:
        _list(opened)
    elif delete:
        with in_parts(address):
            concept.delete(opened, name)
        click.echo(f"deleted {name}")
    else:
        _score(opened, name, given, address)


def _score(dataset: Dataset, name: str, given: concept.Definition, address: str | None) -> None:
    with in_parts(address):
        concept.define(dataset, name, given)
        needs_models = concept.needs_models(dataset, name)
    if needs_models:
        with running() as show:
            run_models(dataset, name, given.decision, address, show)
    if given.text or given.images:
        click.echo(f"loading the model, to embed the {'images' if given.images else 'words'}", err=True)
    with in_parts(address):
        decisions = concept.apply(dataset, name)
        likely, scored = _counted(dataset, name)
    if failed := failed_scores(dataset).get(name):
        for reason, clips in failed.reasons.most_common():
            click.echo(f"not scored ({count(clips)}): {reason}", err=True)
    if not scored:
        raise DatasetError(f"{name} is defined, but no clip got a value")
    click.echo(f"{name}: {count(likely)} of {plural(scored, 'scored clip has', 'scored clips have')} 0.5 or more")
    if advice := concept.advice(dataset, name):
        click.echo(advice, err=True)
    for decision in decisions:
        click.echo(as_table(decision))
    if not decisions:
        click.echo(f"list them: clipmill browse {shlex.quote(str(dataset))} --sort=-{name}")
        click.echo(f"as a rule: {name}: {{min: 0.5}}")


def _list(dataset: Dataset) -> None:
    concepts = concept.stored_spec(dataset).concepts
    for name, each in concepts.items():
        given = [*examples.answers(Edits(dataset), name).values(), *examples.image_answers(dataset, name).values()]
        words = [f"“{each.text or each.ask}”"] if each.text or each.ask else []
        answers = [f"examples: {sum(given)} yes, {len(given) - sum(given)} no"] if given else []
        click.echo(f"{name}  {'; '.join(words + answers)}")
    if not concepts:
        raise DatasetError(f"{dataset} has no concept yet; see `clipmill concept --help`")


def _counted(dataset: Dataset, name: str) -> tuple[int, int]:
    """Return how many clips are likely to show the concept, and how many have a value."""
    parts = clip_parts(dataset) if name in dataset.clip_schema().names else []
    counts = list(over_parts(_count, parts, name, step="counting"))
    likely, scored = (sum(each[k] for each in counts) for k in (0, 1))
    return likely, scored


def _count(part: ClipPart, name: str) -> Sequence[int]:
    values = part.read([name])[name].drop_null()
    return len(values.filter(pc.greater_equal(values, LIKELY))), len(values)

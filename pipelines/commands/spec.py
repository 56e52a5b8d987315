"""`clipmill spec`: write, check and look at job specs."""

import json

import click

from pipelines.commands.curate import refuse
from pipelines.spec import Spec, SpecError, read_spec
from pipelines.spec.former_models import newly_named_retired
from pipelines.spec.presets import with_preset
from pipelines.spec.spec_template import spec_template


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def command() -> None:
    """Write and validate job specs."""


@command.command()
def template() -> None:
    """Print a spec with every key, its default and what it means."""
    click.echo(spec_template(), nl=False)


@command.command()
@click.argument("spec")
def validate(spec: str) -> None:
    """Say whether SPEC can be run; exit code 2 and one line when not."""
    try:
        retired = newly_named_retired(read_spec(spec))
    except (SpecError, OSError) as error:
        refuse(str(error))
    if retired:
        refuse("; ".join(retired))
    click.echo(f"{spec}: good")


@command.command()
@click.argument("spec")
def render(spec: str) -> None:
    """Print SPEC with every default written out."""
    try:
        click.echo(with_preset(read_spec(spec)).as_yaml(passwords=True), nl=False)
    except SpecError as error:
        refuse(str(error))


@command.command()
def schema() -> None:
    """Print the JSON schema of a spec, for editors."""
    click.echo(json.dumps(Spec.model_json_schema(), indent=2))

"""The options of `clipmill export`, grouped by its two jobs: shards, and a trainer's folder."""

import click

from pipelines.commands.trainer_folder import ONLY_FOR_TRAINERS

_FOR_BOTH = {"name", "address", "size", "even_motion", "columns", "renew"}


def only_for_shards(command: click.Command) -> set[str]:
    """The names of the options that do not go with `--for`."""
    options = {str(each.name) for each in command.params if isinstance(each, click.Option)}
    return options - _FOR_BOTH - ONLY_FOR_TRAINERS


class ExportCommand(click.Command):
    """A command whose help has a section for each kind of export."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections = {
            "Options for both kinds of export": _FOR_BOTH,
            "WebDataset shards (without --for)": only_for_shards(self),
            "A trainer's folder (with --for)": ONLY_FOR_TRAINERS,
        }
        for heading, names in sections.items():
            records = [each.get_help_record(ctx) for each in self.params if each.name in names]
            with formatter.section(heading):
                formatter.write_dl([record for record in records if record])

"""The options of `clipmill export` that need code of their own."""

import shlex
import sys
import time
from typing import Any

import click
from click.core import ParameterSource

from curation.dataset.shard_listing import entries, inside
from curation.dataset.versions import URLS_FILE, Versions
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.decisions.files import check_name, saved_name
from pipelines.catalog.words.formatting import count, counted, size
from pipelines.commands._on_cluster import in_parts
from pipelines.commands.film_bar import FilmBar
from pipelines.commands.trainer_folder import ONLY_FOR_TRAINERS
from pipelines.export.shards.named_versions import keep_version, list_versions, release_version
from pipelines.export.shards.update import update, why_shards_differ
from pipelines.export.shards.write import Exported

# ----------------------------------------------------------------------------------------------------------------------
# `clipmill export --versions`, `--keep`, `--release`, `--check` and `--update`, which take no format.

_PROGRESS_S = 10.0


def run(dataset: Dataset, name: str, keep: str | None, release: str | None, verify: bool) -> None:
    """Keep or release a version of the export `name`, if that is asked for, and list the versions."""
    typed = _typed()
    allowed = {"dataset", "name"} if keep is None else {"dataset", "name", "verify"}
    if len(typed - allowed) > 1:
        raise click.UsageError("--versions, --keep and --release do not export, and take no option but --decision")
    check_is_dataset(dataset)
    versions = Versions(dataset.storage, check_name(name))
    if keep is not None:
        _keep(versions, keep, verify=verify or "verify" not in typed)
        return
    if release is not None:
        release_version(versions, release)
        click.echo(f"released {release}")
    for each in [versions] if "name" in typed else Versions.all_of(dataset.storage) or [versions]:
        _print_versions(each)


def _typed() -> set[str]:
    context = click.get_current_context()
    return {key for key in context.params if context.get_parameter_source(key) is ParameterSource.COMMANDLINE}


def check_or_update(dataset: Dataset, name: str, address: str | None, *, writes: bool) -> None:
    """Compare the shards with their decision. If they differ, export again, or exit with 1."""
    if len(_typed() - {"dataset", "name", "address"}) > 1:
        raise click.UsageError("--check and --update take no option but --decision and --address")
    shards = dataset.storage.url(f"shards/{check_name(name)}")
    if dataset.storage.exists(f"shards/{name}") and not saved_name(dataset, name):
        click.echo(f"{shards} has no decision, and stays as it is")
        return
    with in_parts(address):
        made = _update(dataset, name) if writes else None
        why = "" if writes else why_shards_differ(dataset, name)
    if why:
        click.echo(f"error: {shards} is outdated, as {why}", err=True)
        sys.exit(1)
    if made is None:
        click.echo(f"{shards} is up to date")
        return
    for warning in made.get("warnings", ()):
        click.echo(f"warning: {warning}", err=True)
    if made["errors"]:
        click.echo(f"warning: {counted(made['errors'], 'clip')} could not be exported: see errors.parquet", err=True)
    click.echo(f"{shards} is updated: {counted(made['clips'], 'clip')}, version {made['version']}")


def _update(dataset: Dataset, name: str) -> dict[str, Any] | None:
    shown_at = time.monotonic()

    def show(done: Exported) -> None:
        nonlocal shown_at
        if time.monotonic() - shown_at >= _PROGRESS_S:  # as lines, which a training run puts into its log
            shown_at = time.monotonic()
            click.echo(f"writing shards: {count(done.clips)} of {counted(done.total, 'clip')}", err=True)

    try:
        return update(dataset, name, show)
    except OSError as error:
        command = shlex.join(["clipmill", "export", str(dataset), "--decision", name])
        said = f"{dataset.storage.url(f'shards/{name}')} is outdated, and cannot be written ({error})"
        raise DatasetError(f"{said}; somebody who may write there can run `{command}`") from None


def _keep(versions: Versions, name: str, *, verify: bool) -> None:
    storage, listing = versions.storage, versions.listing()
    with FilmBar(sum(entry["nsamples"] for entry in entries(listing)), "clips") as bar:
        hold = keep_version(versions, name, bar.seen, verify=verify)
    click.echo(f"version {hold.version} is kept as {name}, with {counted(hold.clips, 'clip')}:")
    for split in listing:
        folder = inside(versions.folder(name), split)
        shards = URLS_FILE if storage.exists(f"{folder}/{URLS_FILE}") else "*.tar"
        click.echo(f"  {storage.url(folder)}/{shards}")


def _print_versions(versions: Versions) -> None:
    found = list_versions(versions)
    click.echo(f"{versions.name}:" if found else f"{versions.name}: no complete export")
    for each in found:
        title = f"{each.version} (newest)" if each.is_newest else each.version
        sizes = f"{size(each.bytes)}, of which {size(each.own_bytes)} in no other version"
        click.echo(f"  {title}: {counted(each.clips, 'clip')}, {sizes}")
        for hold in each.holds:
            holder = f" by {hold.holder}" if hold.holder else ""
            click.echo(f"    {hold.name}: held{holder} since {hold.since.partition('T')[0]}")


# ----------------------------------------------------------------------------------------------------------------------
# The options of `clipmill export`, grouped by its two jobs: shards, and a trainer's folder.

_FOR_BOTH = {"name", "address", "size", "frames", "even_motion", "columns", "renew"}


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

"""`clipmill export --versions`, `--keep` and `--release`. None of them exports."""

import click
from click.core import ParameterSource

from curation.dataset.shard_listing import entries, inside
from curation.dataset.versions import URLS_FILE, Versions
from pipelines.catalog.dataset import Dataset, check_is_dataset
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.words.formatting import counted, size
from pipelines.commands.film_bar import FilmBar
from pipelines.export.shards.named_versions import keep_version, list_versions, release_version


def run(dataset: Dataset, name: str, keep: str | None, release: str | None, verify: bool) -> None:
    """Keep or release a version of the export `name`, if that is asked for, and list the versions."""
    context = click.get_current_context()
    typed = {key for key in context.params if context.get_parameter_source(key) is ParameterSource.COMMANDLINE}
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

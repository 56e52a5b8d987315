"""`clipmill decide`, `export`, `report` and `diff`: what is done with a dataset once it is scored."""

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any

import click
import duckdb

from curation.data_files import read_yaml
from curation.dataset.column_reader import SchemaError
from curation.dataset.parts import partial_notice
from curation.dataset.schema import BY_HAND, Score
from curation.fetch.path_option import LocalPath
from curation.lists.numbers import size_bytes
from curation.rules import presets
from curation.rules.rules import EXTENDS, Rules, RulesError, parse_rules
from curation.rules.sampling_rules import BALANCE, SPLIT
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.diff import diff
from pipelines.catalog.decisions.files import (
    bounds_of,
    check_name,
    export_name,
    job_decision,
    names,
    outdated,
    read_decision,
    saved_name,
)
from pipelines.catalog.decisions.given_rules import preset_rules, rules_of_data
from pipelines.catalog.decisions.shared_split import save_decision, with_saved_split
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.trims import recorded_yield_s
from pipelines.catalog.statistics.filters import recorded_filters
from pipelines.catalog.statistics.mixed_versions import mixed_version_warnings
from pipelines.catalog.tables.read import raise_if_damaged
from pipelines.catalog.transaction import transaction
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND
from pipelines.catalog.words.formatting import (
    by_hand_words,
    clock,
    count,
    counted,
    percent,
    repair_words,
    rule_words,
    some_of,
)
from pipelines.catalog.words.formatting import size as file_size
from pipelines.catalog.words.reasons import reason_words
from pipelines.changes.delete_decision import delete_decision
from pipelines.commands import _export_options, _sampling, trainer_folder
from pipelines.commands._export_options import ExportCommand, only_for_shards
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.film_bar import FilmBar
from pipelines.export.shards.layout import LAYOUTS
from pipelines.export.shards.video_format import CODECS, QUALITIES
from pipelines.export.shards.write import export
from pipelines.job.status.live import read_live
from pipelines.report.following import following
from pipelines.report.page import write_report


def plainly(command: Callable[..., None]) -> Callable[..., None]:
    """Turn what a person can mend into one line on stderr and exit code 2. After a change, renew report.html."""

    @wraps(command)
    def run(*args: Any, **kwargs: Any) -> None:
        try:
            with _finding_damage(kwargs.get("dataset")), following():
                command(*args, **kwargs)
        except (RulesError, DatasetError, SchemaError) as error:
            click.echo(f"error: {error}", err=True)
            sys.exit(2)
        except OSError as error:
            click.echo(
                f"error: {error.filename or ''}: {error.strerror or error}".replace("error: : ", "error: "), err=True
            )
            sys.exit(2)

    return run


@contextmanager
def _finding_damage(dataset: str | None) -> Iterator[None]:
    try:
        yield
    except duckdb.Error as error:
        if dataset:
            raise_if_damaged(Dataset(dataset), error)
        raise


def _read_rules(path: str) -> Any:
    try:
        return read_yaml(Path(path).read_bytes())
    except ValueError as error:
        raise RulesError(f"{path}: not YAML ({error})") from None


@click.command("decide")
@click.argument("dataset")
@click.option("--rules", "path", type=LocalPath(), metavar="FILE", help="Rules as YAML; see above.")
@click.option("--preset", help=f"Ready-made rules: {', '.join(presets.names())}. --rules adds to them.")
@click.option("--name", help="What to call the decision [default: the preset's name, or 'default'].")
@click.option("--delete", metavar="NAME", help="Only delete this decision, and its shards unless somebody holds them.")
@_sampling.options
@on_address
@plainly
def decide_command(
    dataset: str, path: str | None, preset: str | None, name: str | None, delete: str | None = None,
    address: str | None = None, **sampling: Any,
) -> None:  # fmt: skip
    """Choose which clips of DATASET are kept. No frame is decoded; decide as often as you like.

    Every decision builds on the job's, and has the dataset's validation split. `--preset none`, or `extends: none`,
    starts from all stored clips.

    \b
    A rules file:
        extends: finetune     # optional: start from this decision, or else preset
        rules:
          motion.coarse: {drop_lowest: 25%}
          text_area: {max: 0.07, frames: any}
          camera: {in: [static, horizontal]}
          height: {min: 720}
          source_uri: {not_matches: "*/trailers/*"}
        on_error: drop        # clips without a score: drop or keep
        crop: auto            # judge and export clips without bars, logos, subtitles and repeated frames
        overlays: mask        # keep clips whose overlays cannot be cropped, with a loss mask
    \b
    A rule names a score or any scalar column, also aspect_ratio, short_side and bits_per_pixel.
    Numbers: min, max, range: [low, high], drop_lowest, drop_highest (percentages of the clips that the extended rules
    keep, or without any, of all clips).
    Labels and text: in, not_in, matches, not_matches (patterns with * and ?).
    Per-frame scores: frames: any, all or mean (how many frames must break the threshold).
    A saved decision, DATASET/decisions/NAME.yaml, is a rules file too.

    by_hand: {keep: [CLIP_ID], drop: [CLIP_ID]} overrides all other rules; the dashboard writes it. Saving a decision
    again keeps its manual choices: `by_hand: {reset: [CLIP_ID]}` takes some back, `by_hand: {}` all.

    --budget, --per-source, --balance-content and --validation set the rules `balance` and `validation_split`. Without
    --rules and --preset, they change the decision --name and keep its other rules.
    """
    has_rules = path is not None or preset is not None
    if delete is not None:
        if has_rules or name or _sampling.given(sampling):
            raise click.UsageError("--delete takes no other option")
        click.echo(delete_decision(Dataset(dataset), delete))
        return
    if not has_rules and not _sampling.given(sampling):
        raise click.UsageError("give --rules FILE, --preset NAME or both")
    catalog = open_catalog(dataset)
    where = catalog.dataset
    name = check_name(name or preset or job_decision(where)["name"])
    with in_parts(address), catalog.lock, transaction(where):  # the rules may start from the saved ones
        scores = catalog.now()
        if not scores.clips:
            raise DatasetError(f"{dataset} holds no clips, so there is nothing to decide")
        sampling = _sampling.with_saved_column(sampling, where, name)
        if has_rules or not saved_name(where, name):
            base = None if preset is None else preset_rules(preset, scores, click.echo, where, name)
            data = {} if path is None else _read_rules(path)
            if base is not None and path is None:
                rules = with_saved_split(where, base, name)
            else:
                rules = rules_of_data(data, where, scores, click.echo, base, name)
            if path is not None and not (isinstance(data, dict) and data.get(EXTENDS) == name):
                _warn_of_lost_rules(where, name, _sampling.applied(rules, sampling))
        else:
            name = saved_name(where, name) or name
            rules = parse_rules(read_decision(where, name), scores=scores.filterable)
        record = save_decision(where, scores, _sampling.applied(rules, sampling), name, say=click.echo)
    click.echo(as_table(record, scores.known))
    for warning in mixed_version_warnings(scores, record["rules"], str(where)):
        click.echo(f"warning: {warning}", err=True)
    _warn_if_incomplete(where)


def _warn_if_incomplete(dataset: Dataset) -> None:
    if notice := partial_notice(dataset.storage):
        click.echo(f"warning: {dataset} {notice}", err=True)
    if live := read_live(dataset.storage):
        state = "is still running, or has just been killed" if live.running else "did not finish; run its command again"
        click.echo(f"warning: the job that writes {dataset} {state}", err=True)


def _warn_of_lost_rules(dataset: Dataset, name: str, rules: Rules) -> None:
    try:
        old = read_decision(dataset, name)
    except DatasetError:
        return
    staying = {BY_HAND.name, "crop_loss", *(rule.score for rule in rules.rules)}
    lost = [score for score in old["rules"] if score not in staying]
    if old.get("crop") == "auto" and not rules.crop:
        lost.insert(0, "crop")
    if lost:
        click.echo(
            f"warning: this replaces decision {name}, without its rules for {', '.join(lost)}. "
            f"To add rules to a decision or preset instead, write `{EXTENDS}: NAME` in the file",
            err=True,
        )


def as_table(summary: dict[str, Any], known: Sequence[Score] = ()) -> str:
    """A decision for a terminal."""
    clips, seconds = summary["clips"], summary["seconds"]
    kept_s = recorded_yield_s(summary)
    share = kept_s / seconds["candidates"] if seconds["candidates"] else None
    lines = [
        f"decision {summary['name']}: {count(clips['kept'])} of {counted(clips['candidates'], 'clip')} kept, "
        f"{clock(kept_s)} of {clock(seconds['candidates'])} ({percent(share)})"
    ]
    if words := by_hand_words(summary):
        lines.append(f"  {words}")
    if words := repair_words(summary):
        lines.append(f"  on export: {words}")
    rows, idle = [], []
    for score, name in recorded_filters(summary, known).items():
        rule = summary["rules"][score]
        if score in (BY_HAND.name, BALANCE, SPLIT):
            continue
        if rule["clips"]["dropped_alone"] or rule["clips"]["unscored"]:
            rows.append(
                (count(rule["clips"]["dropped_alone"]), name, score, _rule_and_bound(rule), _unscored_words(rule))
            )
        else:
            idle.append(score)
    if rows:
        rows.insert(0, ("drops", "filter", "score", "rule", "not scored"))
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        for clips, *others in rows:
            lines.append("  ".join(["", clips.rjust(widths[0]), *map(str.ljust, others, widths[1:])]).rstrip())
    if idle:
        lines.append(f"  {counted(len(idle), 'filter')} dropped nothing; see decisions/{summary['name']}.yaml")
    for name, stopped in summary["gates"].items():
        lines.append(f"  gate {name}: {counted(stopped, 'clip')}")
    return "\n".join([*lines, *_sampling.lines(summary)])


def _rule_and_bound(rule: dict[str, Any]) -> str:
    """A percentage is followed by the threshold that it resolved to."""
    given, bound = rule_words(rule["rule"], rule["clips"].get("ranked")), rule_words(rule["resolved"])
    return f"{given}: {bound}" if rule["rule"].keys() & {"drop_lowest", "drop_highest"} else given


def _unscored_words(rule: dict[str, Any]) -> str:
    clips = rule["clips"]["unscored"]
    return f"{count(clips)} {'kept' if rule['rule']['on_error'] == 'keep' else 'dropped'}" if clips else ""


def _is_outdated(dataset: Dataset, name: str) -> bool:
    decision = read_decision(dataset, name)
    with in_parts():
        scores = open_catalog(dataset).now()
        return outdated(scores, bounds_of(scores, decision), decision)


def _column_names(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str] | None:
    if text is None:
        return None
    return [name.strip() for name in text.split(",") if name.strip() not in ("", "none")]


def _warn_if_outdated(dataset: Dataset, name: str) -> None:
    if _is_outdated(dataset, name):
        click.echo(
            f"warning: the dataset has other clips or scores than when decision {name!r} was made; this exports what "
            "was decided then. Run `clipmill decide` again to update it",
            err=True,
        )


@click.command("export", cls=ExportCommand)
@click.argument("dataset")
@click.option("--decision", "name", default="default", show_default=True, help="Export the clips that it keeps.")
@click.option("--shard-size", default="500 MB", show_default=True, help="Target size of a shard.")
@click.option("--shard-clips", type=click.IntRange(1), default=1000, show_default=True, help="Max. clips per shard.")
@click.option(
    "--layout",
    type=click.Choice(LAYOUTS),
    default="auto",
    help="append: new clips go into new shards; sorted: reshuffle all.  "
    "[default: append if a version is held, else the existing layout, else sorted]",
)
@click.option(
    "--codec",
    type=click.Choice(CODECS),
    help="h264: re-encode clips of other codecs. auto: only AV1, which many loaders cannot read. stored: none.  "
    "[default: as in the existing shards, else auto]",
)
@click.option(
    "--buckets/--no-buckets",
    default=None,
    help="Give the clips of each shard one size and one length. It re-encodes them; --size limits their area.  "
    "[default: as in the existing shards, else off]",
)
@click.option("--fps", type=int, help="Resample every clip in the shards to this frame rate.")
@click.option(
    "--header-crop/--no-header-crop",
    default=None,
    help="Crop H.264 and HEVC clips in their headers, without re-encoding. The pixels stay in the file, and GPU "
    "decoders may show them.  [default: as in the existing shards, else off]",
)
@click.option("--address", metavar="HEAD:PORT", help="Write on this Ray cluster.  [default: in this process]")
@click.option(
    "--quality",
    type=click.Choice(QUALITIES),
    help="Of the clips that are encoded; source follows the source's.  [default: as in the shards, else source]",
)
@click.option(
    "--columns",
    metavar="A,B,...",
    callback=_column_names,
    help="Further columns for each sample's JSON or for columns.csv: names, patterns such as 'flow_*', or none.  "
    "[default: as in the existing export]",
)
@click.option("--renew", is_flag=True, help="Give an existing export the keys, paths, clips and buckets of a new one.")
@click.option("--check", is_flag=True, help="Only compare the shards with the decision; exit code 1 if they differ.")
@click.option("--update", is_flag=True, help="Export only if they differ, in their format. A new run does this itself.")
@click.option("--versions", is_flag=True, help="Only list the versions of the shards, their sizes and who holds them.")
@click.option("--keep", metavar="NAME", help="Only keep the existing shards as a version with this name.")
@click.option("--release", metavar="NAME", help="Only end this hold, and delete the shards that nobody else holds.")
@click.option("--verify/--no-verify", help="Check existing shards and rewrite damaged ones. --keep checks by default.")
@trainer_folder.options
@plainly
def export_command(
    dataset: str, name: str, shard_size: str, shard_clips: int, verify: bool, layout: str = "auto",
    address: str | None = None, codec: str | None = None, fps: int | None = None, header_crop: bool | None = None,
    quality: str | None = None, versions: bool = False, keep: str | None = None, release: str | None = None,
    check: bool = False, update: bool = False, buckets: bool | None = None, **for_trainer: Any,
) -> None:  # fmt: skip
    """Write the WebDataset shards of a decision to DATASET/shards/NAME. Clips are copied, unless they are rotated,
    anamorphic, HDR or AV1, `crop: auto` repairs them, or --codec, --size or --fps asks for one format.

    Shards that are complete are not written again. Exit code 1 if some clips could not be exported; they are listed in
    shards/NAME/errors.parquet.

    With --for TRAINER, write the clips as files instead, with captions and the trainer's own configuration: at the
    model's frame rate, in lengths and sizes that it takes. FOLDER/left-out.csv lists what is not exported.
    """
    try:
        size = size_bytes(shard_size)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--shard-size") from None
    where = Dataset(dataset)
    name = export_name(where, name)
    if check or update:
        _export_options.check_or_update(where, name, address, writes=update)
        if saved_name(where, name):
            _warn_if_outdated(where, name)
        return
    if versions or keep is not None or release is not None:
        _export_options.run(where, name, keep, release, verify)
        return
    context = click.get_current_context()
    to_trainer = trainer_folder.is_wanted(context, only_for_shards(context.command))
    context.with_resource(in_parts(address))
    if not to_trainer:
        context.with_resource(as_listed())
    _warn_if_outdated(where, name)
    _warn_if_incomplete(where)
    click.echo(_taken_decision(where, name))
    if to_trainer:
        trainer_folder.run(where, name, for_trainer)
        return
    with FilmBar(read_decision(where, name)["clips"]["kept"], "clips") as bar:
        made = export(
            where,
            name,
            shard_bytes=size,
            shard_clips=shard_clips,
            layout=layout,
            codec=codec,
            size=trainer_folder.parse_size(for_trainer.get("size")),
            fps=fps,
            even_motion=for_trainer.get("even_motion", False),
            buckets=buckets,
            lengths=trainer_folder.parse_lengths(for_trainer.get("frames")),
            header_crop=header_crop,
            quality=quality,
            columns=for_trainer.get("columns"),
            renew=for_trainer.get("renew", False),
            verify=verify,
            show=lambda done: bar.seen(done.clips),
        )
    shards = len(made["shardlist"])
    click.echo(
        f"{dataset}/shards/{name}: {counted(shards, 'shard')}, {counted(made['clips'], 'clip')}, "
        f"{clock(made['seconds'])}, {file_size(made['bytes'])}, version {made['version']}"
    )
    for split, part in made.get("splits", {}).items():
        click.echo(f"  {split}/: {counted(part['clips'], 'clip')}, {clock(part['seconds'])}")
    if "buckets" in made:
        click.echo(_bucket_lines(made, recorded_yield_s(read_decision(where, name))))
    for warning in made.get("warnings", ()):
        click.echo(f"warning: {warning}", err=True)
    if not made["clips"] and not made["errors"]:
        click.echo(f"warning: decision {name!r} keeps no clip, so there is nothing to train on", err=True)
    if made["errors"]:
        listed = f"shards/{name}/{'*/' * ('splits' in made)}errors.parquet"
        click.echo(f"{counted(made['errors'], 'clip')} could not be exported: see {listed}", err=True)
    if made["errors"] or made.get("damaged_holds"):
        sys.exit(1)


def _bucket_lines(index: dict[str, Any], whole_s: float) -> str:
    largest = sorted(index["buckets"].items(), key=lambda each: -each[1]["clips"])
    listed = some_of([f"{name} ({count(bucket['clips'])})" for name, bucket in largest])
    lines = [f"  {counted(len(largest), 'bucket')}, as WIDTHxHEIGHTxFRAMES (clips): {listed}"]
    if not index["errors"]:
        cut_s = max(0.0, whole_s - index["seconds"])
        lines.append(f"  the lengths cut {clock(cut_s)} of {clock(whole_s)} off the clips' ends; --frames sets others")
    return "\n".join(lines)


def _taken_decision(dataset: Dataset, name: str) -> str:
    """Say which decision an export takes, and which others it could."""
    record = read_decision(dataset, name)
    clips = record["clips"]
    words = [
        f"decision {name}: {count(clips['kept'])} of {counted(clips['candidates'], 'clip')}",
        by_hand_words(record),
    ]
    if others := [each for each in names(dataset) if each != saved_name(dataset, name)]:
        words.append(f"--decision takes another: {some_of(others)}")
    return "; ".join(filter(None, words))


@click.command("report")
@click.argument("dataset")
@click.option("--decision", "name", default="default", show_default=True, help="The decision to report on.")
@on_address
@plainly
def report_command(dataset: str, name: str, address: str | None = None) -> None:
    """Write DATASET/report.html and DATASET/statistics/NAME.json."""
    with in_parts(address):
        page = write_report(dataset, name)
    click.echo(page)


@click.command("diff")
@click.argument("names", nargs=-1, required=True, metavar="[DATASET] NAME1 NAME2")
@click.option("--json", "as_json", is_flag=True, help="Everything as JSON, with every clip that moved.")
@plainly
def diff_command(names: tuple[str, ...], as_json: bool) -> None:
    """Which clips two decisions treat differently, and why. DATASET is the current folder unless given."""
    if len(names) not in (2, 3):
        raise click.UsageError("name two decisions, and before them the dataset unless it is the current folder")
    dataset, first, second = names if len(names) == 3 else (".", *names)
    found = diff(dataset, first, second, most=None if as_json else 20)
    if as_json:
        click.echo(json.dumps(found, indent=1))
        return
    click.echo(f"kept by both {count(found['both'])}, by neither {count(found['neither'])}")
    for key, keeps, drops in (("only_first", first, second), ("only_second", second, first)):
        click.echo(f"kept only by {keeps}: {count(found[key])}")
        for reason, n in found["reasons"][key].items():
            by_hand = reason == KEPT_BY_HAND
            dropped = f"{drops} drops {count(n)}: {reason_words(reason)} ({reason})"
            click.echo(f"  {keeps} keeps {count(n)} by hand" if by_hand else f"  {dropped}")
    for clip in found["clips"]:
        click.echo(f"  {clip['clip_id']}  kept by {clip['kept_by']}  {', '.join(clip['reasons'])}")
    left = found["only_first"] + found["only_second"] - len(found["clips"])
    if left > 0:
        click.echo(f"  and {count(left)} more (--json lists them all)")

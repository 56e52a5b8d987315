"""`clipmill browse` and `clipmill edit`: the dashboard's Browse page for a terminal."""

import json
from collections.abc import Callable
from functools import wraps
from typing import Any, NamedTuple

import click
import numpy as np

from curation.clips import clean_range
from curation.dataset.schema import scores_of
from curation.fetch.member import file_name
from curation.scorers.captions.kinds import CAPTIONS, clip_caption
from curation.scorers.transcript.writing import clip_transcript
from curation.url_secrets import public
from pipelines.api.clips import Clips, clips_of
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import bounds_of, read_decision
from pipelines.catalog.queries.clip_list import places_of
from pipelines.catalog.rows.journal import CAPTION, TAGS, TRANSCRIPT, Change, Edits
from pipelines.catalog.scores.by_part import as_set
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import delivered_s
from pipelines.catalog.verdicts.bounds import Bound, choices, crop_limit
from pipelines.catalog.verdicts.holders import why
from pipelines.catalog.verdicts.reasons import reasons
from pipelines.catalog.words.display import delivered_time
from pipelines.catalog.words.formatting import clip_count, clock, score
from pipelines.catalog.words.reasons import reasons_words
from pipelines.choices import manual_edits, video_choices
from pipelines.choices.clip_changes import changing
from pipelines.choices.footage.layouts import clips_of_videos
from pipelines.commands import _correct
from pipelines.commands.decide import as_table, plainly
from pipelines.commands.find import _MIN_PROBABILITY, _MIN_SIMILARITY
from pipelines.search.find import finder_of, read_columns
from pipelines.selection import listing
from pipelines.selection.conditions import MANUAL
from pipelines.selection.steps import Where

_SHOWN = ("clip_id", "source_uri", "start_s", "duration_s")
_TEXTS = (TRANSCRIPT, *(f"caption_{kind}" for kind in CAPTIONS))
_FOR_SOURCES = ("drop", "reset", "tag", "untag", "overlay")
"""With `--source` alone, these are about the whole video. `keep` would override the filters for unseen clips."""
_FIELD = click.option(
    "--transcripts",
    "field",
    is_flag=True,
    callback=lambda _context, _option, given: TRANSCRIPT if given else CAPTION,
    help="Transcripts instead of captions.",
)
_QUERY = [
    click.option(
        "--where",
        multiple=True,
        metavar="CONDITION",
        help="Such as 'height>=720', 'camera=static', 'caption~dog', 'tag=blurry' or 'edited=true'; repeatable.",
    ),
    click.option("--source", default="", metavar="NAME", help="A source's id, URI or file name."),
    click.option("--verdict", default="", help="kept, dropped, repaired, trimmed, masked, or e.g. 'black above'."),
    click.option("--search", default="", metavar="TEXT", help="Clips that match, as in `clipmill find`."),
    _MIN_PROBABILITY,
    _MIN_SIMILARITY,
    click.option("--decision", metavar="NAME", help="The decision for verdicts and manual choices [default: default]."),
]


class _Selection(NamedTuple):
    dataset: Dataset
    scores: Snapshot
    edits: Edits
    decision: str
    bounds: list[Bound]
    found: listing.Answer

    @property
    def ids(self) -> list[str]:
        return listing.clip_ids(self.scores, self.found.places)

    def originals(self, field: str) -> manual_edits.Originals:
        return listing.originals(self.scores, self.found.places, field)


def _select(path: str, decision: str | None = None, **asked: Any) -> _Selection:
    everything, name = clips_of(path), decision or "default"
    if asked.get("search"):
        finder_of(everything.catalog.now(), say=lambda line: click.echo(line, err=True))
    is_judged = bool(decision or name in everything.decisions or asked.get("verdict"))
    clips = Clips(everything.catalog, [Where(listing.Query(**asked), name if is_judged else None)])
    with clips.current() as (snapshot, selected):
        found = selected.answer
    assert found is not None
    bounds = bounds_of(snapshot, read_decision(clips.dataset, name)) if is_judged else []
    for note in [*found.notes, *[f"search cut-off: {found.cutoff}"] * (found.cutoff is not None)]:
        click.echo(note, err=True)
    return _Selection(clips.dataset, snapshot, snapshot.edits, name, bounds, found)


def _query_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_QUERY):
        command = option(command)
    return command


@click.command("browse")
@click.argument("dataset")
@_query_options
@click.option("--sort", default="", metavar="COLUMN", help="Ascending; --sort=-COLUMN for descending.")
@click.option("-n", "most", type=click.IntRange(0), default=20, show_default=True, help="How many clips; 0 for all.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per clip.")
@click.option("--columns", "list_columns", is_flag=True, help="List what --where and --sort can name.")
@plainly
def browse(dataset: str, most: int, as_json: bool, list_columns: bool, **query: Any) -> None:
    """List the clips of DATASET with their verdicts, tags, captions and transcripts.

    \b
        clipmill browse out --where 'height>=720' --sort=-motion.coarse
        clipmill browse out --verdict 'text_area above' --source intro.mp4
    """
    chosen = _select(dataset, **query)
    scores, clips, sort = chosen.scores, chosen.found.clips, query["sort"].removeprefix("-")
    if list_columns:
        click.echo("\n".join([*MANUAL, *(each.name for each in scores.filterable)]))
        return
    shown, manual, tests = clips.page(0, most or len(clips)), choices(chosen.bounds), reasons(scores, chosen.bounds)
    known = scores_of(scores.clip_schema)
    limit = crop_limit(chosen.bounds)
    for start in range(0, len(shown), 4096):
        some = shown[start : start + 4096]
        values = listing.shown_values(chosen.found, sort, some)
        rows = chosen.edits.overlay(read_columns(scores, some.tolist(), [*_SHOWN, *clean_range.COLUMNS, *_TEXTS]))
        for number, (row, dropped) in enumerate(zip(rows, why(scores, tests, some.tolist()), strict=True)):
            clip = {key: row[key] for key in _SHOWN} | delivered_time(row, limit)
            clip |= {"keep": not dropped, "reasons": dropped, "tags": row[TAGS]}
            clip |= {"caption": clip_caption(row), "edited": bool(row["caption_edited"])}
            if (spoken := clip_transcript(row)) is not None:
                clip |= {"transcript": spoken, "edited": clip["edited"] or row["transcript_edited"] is not None}
            lead = ""
            if values is not None:
                value = clip[sort if sort not in ("", "caption") else "similarity"] = _plain(values[number])
                lead = f"{score(value):>8}  "
            verdict = reasons_words(dropped, known) or ("kept by hand" if row["clip_id"] in manual else "kept")
            click.echo(json.dumps(public(clip), allow_nan=False) if as_json else lead + _line(clip, verdict))
    more = f"; the first {len(shown)} are shown (-n 0 shows all)" * (len(shown) < len(clips))
    click.echo(f"{clip_count(len(clips))}, {clock(delivered_s(scores, clips.clips, limit))}{more}", err=True)


def _plain(value: Any) -> Any:
    if not isinstance(value, np.floating | float):
        return value
    return float(str(value)) if np.isfinite(value) else None


def _line(clip: dict[str, Any], verdict: str) -> str:
    origin = f"{file_name(clip['source_uri'])}  {clock(clip['start_s'])} + {clock(clip['duration_s'])}"
    spoken = f"“{clip['transcript']}”" if clip.get("transcript") else ""
    caption = " ".join(f"{clip['caption'] or ''} {spoken}".split())
    return "  ".join([clip["clip_id"], origin, verdict, *(f"#{tag}" for tag in clip["tags"]), caption]).rstrip()


@click.group("edit")
def edit() -> None:
    """Keep, drop, tag and correct clips, and edit their captions and transcripts.

    \b
        clipmill edit drop out CLIP_ID CLIP_ID
        clipmill edit tag out small --where 'height<480'
        clipmill edit caption out CLIP_ID "A red fox crosses a road."
        clipmill edit replace out "The video shows " "" --all
        clipmill edit trim out CLIP_ID --start 1 --end 7
        clipmill edit crop out CLIP_ID 0,0,0.5,1
        clipmill edit overlay out 0.8,0,1,0.15 --source intro.mp4
        clipmill edit undo out

    Export again to bring changes into shards and trainers' folders.
    """


for _command in _correct.COMMANDS:
    edit.add_command(_command)


def _on_selection(name: str, *arguments: str) -> Callable[[Callable[..., None]], click.Command]:
    """A subcommand of `edit` that acts on the clips named by ids or options: it gets a `_Selection` first."""

    def declare(act: Callable[..., None]) -> click.Command:
        @wraps(act)
        def run(dataset: str, clip_ids: tuple[str, ...], everything: bool, decision: str | None, **given: Any) -> None:
            query = {key: given.pop(key) for key in ("where", "source", "verdict", "search")}
            if not (clip_ids or everything or any(query.values())):
                raise click.UsageError("name the clips: by id, with --where, --source, --verdict or --search, or --all")
            cutoffs = {key: given.pop(key) for key in ("min_probability", "min_similarity")}
            with changing(Dataset(dataset)):
                chosen = _select(dataset, decision, **cutoffs, **query)
                if clip_ids:
                    named = as_set(chosen.scores, places_of(chosen.scores, clip_ids))
                    chosen.found.clips = chosen.found.clips.among(named)
                if not len(chosen.found.clips):
                    raise DatasetError("no clip matches; nothing was changed")
                is_source = not clip_ids and [key for key in query if query[key]] == ["source"]
                if is_source and name in _FOR_SOURCES:  # unless the source is only some time spans of its video
                    given["whole_videos"] |= len(clips_of_videos(chosen.edits, chosen.ids)) == len(chosen.ids)
                act(chosen, **given)

        command = click.option("--all", "everything", is_flag=True, help="All clips of the dataset.")(plainly(run))
        command = click.argument("clip_ids", nargs=-1, metavar="[CLIP_ID]...")(_query_options(command))
        for argument in reversed(("dataset", *arguments)):
            command = click.argument(argument)(command)
        return edit.command(name)(command)

    return declare


def _choose(chosen: _Selection, choice: str, whole_videos: bool) -> None:
    manual = dict.fromkeys(clips_of_videos(chosen.edits, chosen.ids) if whole_videos else chosen.ids, choice)
    if whole_videos:
        video_choices.choose_videos(chosen.dataset, chosen.ids, chosen.decision, choice)
        decision, warning = read_decision(chosen.dataset, chosen.decision), ""
    else:
        decision, _, warning = manual_edits.choose(chosen.dataset, chosen.scores, chosen.decision, manual)
    if warning:
        click.echo(f"warning: {warning}", err=True)
    click.echo(f"{manual_edits.choice_words(manual)}\n{as_table(decision).splitlines()[0]}")


def _report(change: Change | None) -> None:
    click.echo(f"change {change.number}: {change.words}" if change else "nothing to change")


@_on_selection("keep")
@_correct.WHOLE_VIDEOS
def _keep(chosen: _Selection, whole_videos: bool) -> None:
    """Keep clips in a decision, whatever its rules say."""
    _choose(chosen, "keep", whole_videos)


@_on_selection("drop")
@_correct.WHOLE_VIDEOS
def _drop(chosen: _Selection, whole_videos: bool) -> None:
    """Drop clips from a decision, whatever its rules say."""
    _choose(chosen, "drop", whole_videos)


@_on_selection("reset")
@_correct.WHOLE_VIDEOS
def _reset(chosen: _Selection, whole_videos: bool) -> None:
    """Leave clips to the decision's rules again."""
    _choose(chosen, "", whole_videos)


@_on_selection("tag", "tag")
@_correct.WHOLE_VIDEOS
def _tag(chosen: _Selection, tag: str, whole_videos: bool) -> None:
    """Add a tag to clips."""
    _set_tag(chosen, tag, on=True, whole_videos=whole_videos)


@_on_selection("untag", "tag")
@_correct.WHOLE_VIDEOS
def _untag(chosen: _Selection, tag: str, whole_videos: bool) -> None:
    """Remove a tag from clips."""
    _set_tag(chosen, tag, on=False, whole_videos=whole_videos)


def _set_tag(chosen: _Selection, tag: str, *, on: bool, whole_videos: bool) -> None:
    if whole_videos:
        _report(video_choices.tag_videos(chosen.dataset, chosen.ids, tag, on))
    else:
        _report(manual_edits.set_tag(chosen.edits, chosen.ids, tag, on))


@_on_selection("overlay", "box")
@click.option("--remove", is_flag=True, help="The overlays whose middle is in BOX are none.")
@_correct.WHOLE_VIDEOS
def _overlay(chosen: _Selection, box: str, remove: bool, whole_videos: bool) -> None:
    """Mark a logo or subtitles, so that each clip is cropped, masked or dropped.

    BOX is LEFT,TOP,RIGHT,BOTTOM as fractions of the stored frame.
    """
    sides = _correct.parse_rectangle(box)
    change = video_choices.mark_overlay(
        chosen.dataset, chosen.ids, sides, present=not remove, whole_videos=whole_videos
    )
    _report(change)
    if change:
        click.echo(video_choices.repairs_words(chosen.edits, change, chosen.decision))


@_on_selection("replace", "old", "new")
@click.option("--regex", is_flag=True, help=r"OLD is a Python regular expression; NEW may hold \1.")
@click.option("-i", "--ignore-case", is_flag=True, help="Match upper and lower case alike.")
@click.option("--dry-run", is_flag=True, help="Print what would change.")
@_FIELD
def _replace(chosen: _Selection, dry_run: bool, **asked: Any) -> None:
    """Search and replace in captions."""
    replacement = manual_edits.Replacement(**asked)
    originals = chosen.originals(replacement.field)
    if not dry_run:
        _report(replacement.apply(chosen.edits, originals))
        return
    changed = replacement.preview(chosen.edits, originals)
    for clip_id, (before, after) in changed.items():
        click.echo(f"{clip_id}\n- {before}\n+ {after}")
    click.echo(f"would change {clip_count(len(changed))}")


@_on_selection("restore")
@_FIELD
def _restore(chosen: _Selection, field: str) -> None:
    """Remove the caption edits of clips."""
    originals = chosen.originals(field)
    _report(manual_edits.set_texts(chosen.edits, field, dict.fromkeys(originals), originals))


@edit.command("caption")
@click.argument("dataset")
@click.argument("clip_id")
@click.argument("text")
@plainly
def _caption(dataset: str, clip_id: str, text: str) -> None:
    """Set the caption of one clip."""
    _set_text(dataset, CAPTION, clip_id, text)


@edit.command("transcript")
@click.argument("dataset")
@click.argument("clip_id")
@click.argument("text")
@plainly
def _transcript(dataset: str, clip_id: str, text: str) -> None:
    """Set the transcript of one clip; "" says that nobody speaks."""
    _set_text(dataset, TRANSCRIPT, clip_id, text)


def _set_text(dataset: str, field: str, clip_id: str, text: str) -> None:
    snapshot = clips_of(dataset).catalog.now()
    originals = listing.originals(snapshot, places_of(snapshot, [clip_id]), field)
    _report(manual_edits.set_texts(snapshot.edits, field, {clip_id: text}, originals))


def _journal(path: str) -> Edits:
    return clips_of(path).catalog.edits.refresh()


@edit.command("undo")
@click.argument("dataset")
@click.argument("change", type=int, required=False)
@plainly
def _undo(dataset: str, change: int | None) -> None:
    """Undo the last edit or correction, or the one numbered CHANGE.

    A keep or a drop of single clips belongs to a decision, and `clipmill edit reset` takes it back.
    """
    click.echo(manual_edits.undo(_journal(dataset), change))


@edit.command("history")
@click.argument("dataset")
@plainly
def _history(dataset: str) -> None:
    """List the edits and corrections."""
    lines = [f"{each.number:>5}  {each.time}  {each.words}" for each in _journal(dataset).changes]
    click.echo("\n".join(lines) or "nothing was changed")

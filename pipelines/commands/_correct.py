"""`clipmill edit trim`, `split`, `join` and `crop`."""

import shlex
from contextlib import suppress

import click
import pyarrow.compute as pc

from curation.clips.correction import correction_of
from curation.dataset.schema import scores_of
from curation.plural import plural
from pipelines.api.clips import Clips, clips_of, editing_crop_limit
from pipelines.catalog.decisions.files import read_rows
from pipelines.catalog.rows.journal import conflict_warnings
from pipelines.catalog.words.reasons import reasons_words
from pipelines.choices import corrections
from pipelines.commands.decide import plainly

WHOLE_VIDEOS = click.option("--whole-videos", is_flag=True, help="Also all other clips of the video, and later ones.")


@click.command("trim")
@click.argument("dataset")
@click.argument("clip_id")
@click.option("--start", type=float, metavar="SECONDS", help="The first frame's time [default: unchanged].")
@click.option("--end", type=float, metavar="SECONDS", help="Where the last frame ends [default: unchanged].")
@plainly
def _trim(dataset: str, clip_id: str, start: float | None, end: float | None) -> None:
    """Set where a clip starts and ends.

    Times are seconds in the stored clip, also after an earlier trim, and go to the nearest frame.
    """
    clips = clips_of(dataset)
    _report(clips, corrections.trim(clips.catalog, clip_id, start, end, editing_crop_limit(clips)))


@click.command("split")
@click.argument("dataset")
@click.argument("clip_id")
@click.option("--at", type=float, metavar="SECONDS", required=True, help="In the stored clip.")
@plainly
def _split(dataset: str, clip_id: str, at: float) -> None:
    """Make two clips of one. The first keeps the id."""
    clips = clips_of(dataset)
    _report(clips, corrections.split(clips.catalog, clip_id, at))


@click.command("join")
@click.argument("dataset")
@click.argument("clip_ids", nargs=2, metavar="CLIP_ID CLIP_ID")
@plainly
def _join(dataset: str, clip_ids: tuple[str, str]) -> None:
    """Make one clip of two neighbours, across a false cut. It has the earlier one's id."""
    clips = clips_of(dataset)
    _report(clips, corrections.join(clips.catalog, *clip_ids))


@click.command("crop", context_settings={"ignore_unknown_options": True})  # a negative edge is no option
@click.argument("dataset")
@click.argument("clip_id")
@click.argument("rectangle")
@WHOLE_VIDEOS
@plainly
def _crop(dataset: str, clip_id: str, rectangle: str, whole_videos: bool) -> None:
    """Set the part of a clip that every export shows.

    RECTANGLE is LEFT,TOP,RIGHT,BOTTOM as fractions of the stored frame, such as 0,0,0.5,1 for its left half; `none`
    for the whole frame; or `auto` to leave the crop to the decision again.
    """
    clips, sides = clips_of(dataset), parse_rectangle(rectangle)
    if whole_videos:
        _report(clips, corrections.crop_videos(clips.catalog, [clip_id], sides, editing_crop_limit(clips)))
    else:
        _report(clips, corrections.crop(clips.catalog, clip_id, sides, editing_crop_limit(clips)))


def parse_rectangle(text: str) -> corrections.Rectangle:
    """Return the numbers between the commas, or else the text."""
    with suppress(ValueError):
        return [float(side) for side in text.split(",")]
    return text


COMMANDS = (_trim, _split, _join, _crop)


def _report(clips: Clips, done: corrections.Corrected) -> None:
    """The change, and each clip as it is now with its verdicts."""
    click.echo(f"change {done.change.number}: {done.change.action}" if done.change else "nothing to change")
    for line in conflict_warnings(done.change.conflicts if done.change else ()):
        click.echo(f"warning: {line}", err=True)
    is_stale = False
    for clip in (clips[clip_id] for clip_id in done.clip_ids):
        correction = correction_of(clip)
        is_stale |= bool(correction and correction.stale)
        verdicts = "; ".join(_verdict(clips, name, clip.clip_id) for name in clips.decisions)
        click.echo(f"{clip.clip_id}  {clip.duration_s:.2f} s, {plural(clip['frames'], 'frame')}  {verdicts}".rstrip())
    if is_stale:
        decision = " --decision default" if "default" in clips.decisions else ""
        command = f"clipmill score {shlex.quote(str(clips.dataset))}" + decision
        click.echo(f"Some scores or captions are from before the correction; update them: {command}")


def _verdict(clips: Clips, decision: str, clip_id: str) -> str:
    rows = read_rows(clips.dataset, decision).filter(pc.field("clip_id") == clip_id).to_pylist()
    reasons = rows[0]["reasons"] if rows else []
    words = reasons_words(reasons, scores_of(clips.dataset.clip_schema()))
    return f"{decision}: dropped ({words})" if reasons else f"{decision}: kept"

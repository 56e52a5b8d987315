"""`clipmill clip`: cut films into clips, and say where the seconds went."""

import os
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from curation.clips.check import failure_of
from curation.clips.clip import MODES, EncodedClip, Mode
from curation.clips.cut import cut_clips
from curation.clips.mp4 import MARK, has_mark
from curation.clips.plan import Plan, plan
from curation.clips.spans import damage_as_cuts
from curation.cuts import detector
from curation.cuts.cut import CutDetector
from curation.errors import CannotDecode
from curation.fetch.path_option import LocalPath
from curation.lists.numbers import seconds
from curation.plural import plural
from curation.video.fields import CombWatch
from curation.video.frames import FilmFrames
from curation.video.not_flat import refuse_projection, refuse_stereo
from curation.video.probe import probe
from pipelines.commands.detector_options import detector_options
from pipelines.commands.film_bar import FilmBar

_CUTS_SHARE = 0.5  # of the time that a film takes, roughly, until its cuts are found
_NAME_BYTES = 235  # of a film's name in its clips' names: file systems take 255, number and suffix included


class _Seconds(click.ParamType):
    """A duration with its unit, as in a job's spec."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return seconds(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


@click.command("clip")
@click.argument("files", type=LocalPath(readable=False), nargs=-1, required=True, metavar="FILE...")
@click.option("-o", "--output", type=LocalPath(file_okay=False), required=True, help="Folder for the clips.")
@click.option(
    "--mode",
    type=click.Choice(MODES),
    default="smart",
    show_default=True,
    help="smart: copy whole GOPs and re-encode the edges. keyframe: copy only. exact: re-encode everything.",
)
@click.option("--min", "min_s", type=_Seconds(), default="2 s", show_default=True, help="Minimum clip duration.")
@click.option("--max", "max_s", type=_Seconds(), default="20 s", show_default=True, help="Maximum clip duration.")
@detector_options
def clip(
    files: tuple[str, ...], output: str, mode: Mode, min_s: float, max_s: float, name: str, min_confidence: float
) -> None:
    """Split each video FILE into single-shot clips, as OUTPUT/<name>_<number>.mp4.

    Prints the yield: seconds in, kept and lost. The other modes' columns are what they would keep.
    Running it again replaces the clips that it wrote, and no other file.
    Exit code 1 if any file or clip failed; the others are still written.
    """
    if not 0 <= min_s <= max_s or max_s <= 0:
        raise click.UsageError(f"--min {min_s:g} s and --max {max_s:g} s leave no length a clip could have")
    folder = Path(output)
    names = _names(files)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        _refuse_to_replace(folder, files, set(names.values()))
    except OSError as error:
        raise click.UsageError(f"--output {output}: {error.strerror}; choose a folder that can be written to") from None
    finder = detector(name, min_confidence)
    with FilmBar(len(files)) as bar:
        whole = [
            _clip(file, folder / names[file], mode, (min_s, max_s), finder, bar, bar.part(at))
            for at, file in enumerate(files)
        ]
    sys.exit(0 if all(whole) else 1)


def _clip(
    file: str,
    stem: Path,
    mode: Mode,
    lengths_s: tuple[float, float],
    finder: CutDetector,
    bar: FilmBar,
    seen: Callable[[float], None],
) -> bool:
    """Cut one film into STEM_0000.mp4 and so on, and print its yield. Whether all of it went well.

    `seen` is told how much is done, from 0 to 1.
    """
    try:
        info = probe(file)
        refuse_projection(info.path, info.projection)
        refuse_stereo(info.path, info.stereo)
        for note in filter(None, (info.note, *(each.message for each in info.notes))):
            bar.print(f"warning: {file}: {note}", error=True)
        watch = CombWatch(info)
        frames = FilmFrames(info, observers=[watch.see])
        cuts = finder.detect(info, frames, seen=lambda share: seen(_CUTS_SHARE * share))
        if (combed := watch.marked()) is not None:  # it may be telecine, whose cuts lie between fields
            info, frames = combed, FilmFrames(combed)
            cuts = finder.detect(info, frames)
        damage = damage_as_cuts(info, frames.damaged)
        plans: dict[Mode, Plan] = {
            each: plan(info, [*cuts, *damage], mode=each, min_s=lengths_s[0], max_s=lengths_s[1]) for each in MODES
        }
    except CannotDecode as error:
        bar.print(f"error: {error} [{error.reason}]", error=True)
        return False
    spans, made = plans[mode].spans, list[EncodedClip]()
    well = True
    for cut in damage:
        start_s = info.times_s[cut.start_frame]
        bar.print(f"warning: {file}: damaged from {start_s:.1f} to {cut.time_s:.1f} s; cut out", error=True)
    for number, result in enumerate(cut_clips(info, spans, mode=mode)):
        seen(_CUTS_SHARE + (1 - _CUTS_SHARE) * (number + 1) / len(spans))
        if isinstance(result, EncodedClip):
            result = (
                failure_of(result, info.at_frame(result.span.start_frame), frames.decoded_sizes, *lengths_s) or result
            )
        if not isinstance(result, EncodedClip):
            well = False
            bar.print(f"error: {result.message} [{result.reason}]", error=True)
            continue
        path = stem.with_name(f"{stem.name}_{number:04d}.mp4")
        try:
            _write(path, result.data)
        except OSError as error:  # the film's other clips would meet the same
            well = False
            bar.print(f"error: {file}: cannot write {path}: {error.strerror} [cannot_write]", error=True)
            break
        made.append(result)
    made_s = float(sum(c.span.end_pts - c.span.start_pts for c in made) * info.time_base)
    copied_s = sum(each.copied_s for each in made)
    bar.print(
        f"{file}: {info.footage_s:.2f} s, {plural(len(cuts), 'cut')}, {plural(len(made), 'clip')} in {stem.parent}\n"
        f"  {mode}: {copied_s:.2f} s copied, {made_s - copied_s:.2f} s re-encoded\n"
        + _yield_table(plans, mode, lost_error_s=float(plans[mode].kept_pts * info.time_base) - made_s)
    )
    return well


def _names(files: Sequence[str]) -> dict[str, str]:
    """What each file's clips are called: its name without suffix; numbered where several files share it."""
    names: dict[str, str] = {}
    for file in files:
        stem = Path(file).stem
        if len(os.fsencode(stem)) > _NAME_BYTES:
            stem = os.fsencode(stem)[:_NAME_BYTES].decode(errors="ignore")
        name, k = stem, 2
        while name in names.values() and file not in names:
            name, k = f"{stem}-{k}", k + 1
        names.setdefault(file, name)
    return names


def _refuse_to_replace(folder: Path, files: Sequence[str], names: set[str]) -> None:
    """Refuse a folder where a clip could take the place of one of the films, or of a file that is no clip of ours."""
    films = {os.path.realpath(file) for file in files}
    for path in sorted(folder.iterdir()):
        clip_of = re.fullmatch(r"(.*)_\d{4,}\.mp4", path.name, re.DOTALL)
        if clip_of is None or clip_of[1] not in names:
            continue
        if os.path.realpath(path) in films:
            raise click.UsageError(f"a clip could replace the video {path}: choose another folder for the clips")
        if not has_mark(path):
            raise click.UsageError(
                f"a clip could replace {path}, which `clipmill clip` did not write: choose another folder, or move it"
            )


def _write(path: Path, data: bytes) -> None:
    """Complete under its name, or not there."""
    part = path.with_suffix(".part")
    try:
        part.write_bytes(data + MARK)
        os.replace(part, path)
    except OSError:
        with suppress(OSError):
            part.unlink(missing_ok=True)
        raise


def _yield_table(plans: dict[Mode, Plan], chosen: Mode, lost_error_s: float) -> str:
    """Seconds by mode; every column adds up to the seconds in."""
    rows: dict[str, list[float]] = {
        "seconds in": [each.seconds_in for each in plans.values()],
        "kept": [
            each.seconds_in
            - each.lost_transition_s
            - each.lost_short_s
            - each.lost_keyframe_s
            - (lost_error_s if mode == chosen else 0.0)
            for mode, each in plans.items()
        ],
        "lost: inside transitions": [each.lost_transition_s for each in plans.values()],
        "lost: too short": [each.lost_short_s for each in plans.values()],
        "lost: to the next keyframe": [each.lost_keyframe_s for each in plans.values()],
        "lost: could not be written": [lost_error_s if mode == chosen else 0.0 for mode in plans],
    }
    head = " ".join(f"{mode + ('*' if mode == chosen else ''):>16}" for mode in plans)
    lines = [f"  {'yield':<28}{head}"]
    for label, values in rows.items():
        shares = (
            f"{value:>9.2f} {100 * value / each.seconds_in if each.seconds_in else 0.0:>5.1f}%"
            for value, each in zip((round(value, 6) + 0.0 for value in values), plans.values(), strict=True)  # no -0.00
        )
        lines.append(f"  {label:<28}" + " ".join(shares))
    return "\n".join(lines)

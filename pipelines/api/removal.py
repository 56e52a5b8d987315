"""`clipmill.remove` and `clipmill.prune`. Unlike the commands, they do not ask."""

import os
import warnings
from collections.abc import Iterable

from pipelines.changes.removal.plan import Deletion
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos

Place = str | os.PathLike[str]


def remove(dataset: Place, sources: Place | Iterable[Place], *, dry_run: bool = False) -> Deletion:
    """Remove videos from a dataset, as `clipmill remove --yes` does. Warns of exported folders that still hold them.

    Args:
        sources: paths, URLs, file names, patterns, source ids or clip ids.
        dry_run: only return what would be deleted.

    Raises:
        DatasetError: a source matches no video, or a job is writing to the dataset. Nothing is deleted then.
    """
    done = remove_videos(os.fspath(dataset), _listed(sources), dry_run, lambda _: True, lambda _: None)
    if done.exports and not dry_run:
        warnings.warn(f"exported folders may still hold removed clips: {', '.join(done.exports)}", stacklevel=2)
    if not dry_run and (lost := [part for part, clips in done.parts.items() if clips < 0]):
        warnings.warn(f"parts that were not found may still hold removed clips: {', '.join(lost)}", stacklevel=2)
    return done


def prune(dataset: Place, decisions: str | Iterable[str], *, dry_run: bool = False) -> Deletion:
    """Delete the media of the clips that all of these decisions drop, as `clipmill prune --yes` does.

    Raises:
        DatasetError: there is no such decision, or a job is writing to the dataset. Nothing is deleted then.
    """
    return prune_clips(os.fspath(dataset), _listed(decisions), dry_run, lambda _: True, lambda _: None)


def _listed(given: Place | Iterable[Place]) -> list[str]:
    return [os.fspath(each) for each in ([given] if isinstance(given, str | os.PathLike) else given)]

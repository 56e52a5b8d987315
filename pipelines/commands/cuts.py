"""`clipmill cuts`: print the shot boundaries of films."""

import atexit
import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator, MutableSequence
from concurrent.futures import ProcessPoolExecutor, wait

import click

from curation.cluster.connection import local_cpus
from curation.fetch.path_option import LocalPath
from pipelines.commands.detector_options import detector_options
from pipelines.commands.film_bar import FilmBar

_LOOK_S = 0.25  # how often the processes are asked how far they are


@click.command("cuts")
@click.argument("files", type=LocalPath(readable=False), nargs=-1, required=True, metavar="FILE...")
@detector_options
@click.option("--json", "as_json", is_flag=True, help="One JSON object per file, one per line.")
@click.option("-j", "--jobs", type=click.IntRange(min=1), help="Videos processed in parallel (default: one per CPU).")
def cuts(files: tuple[str, ...], name: str, min_confidence: float, as_json: bool, jobs: int | None) -> None:
    """Detect shot boundaries in each video FILE: hard cuts, and gradual transitions as frame ranges.

    Exit code 1 if any file could not be read; the others are still printed.
    """
    any_failed = False
    with FilmBar(len(files)) as bar:
        for text, failed, warning in _lines(
            files, (name, min_confidence), as_json, min(len(files), jobs or local_cpus()), bar
        ):
            any_failed |= failed
            if warning:
                bar.print(warning, error=True)
            bar.print(text, error=failed)
    sys.exit(1 if any_failed else 0)


def _lines(
    files: tuple[str, ...], detector: tuple[str, float], as_json: bool, jobs: int, bar: FilmBar
) -> Iterator[tuple[str, bool, str]]:
    """What `cuts_lines.lines` gives of each file, in order."""
    if jobs == 1:
        from pipelines.commands.cuts_lines import lines

        for at, file in enumerate(files):
            yield lines(detector[0], as_json, file, bar.part(at), detector[1])
        return
    # Spawned: a fork of a process whose libraries have threads may wait for ever on a lock that none of them holds.
    spawned = multiprocessing.get_context("spawn")
    shares = spawned.Array("d", len(files), lock=False)
    with ProcessPoolExecutor(jobs, mp_context=spawned, initializer=_alone, initargs=(shares,)) as pool:
        try:
            for future in [pool.submit(_one, detector, as_json, file, at) for at, file in enumerate(files)]:
                while wait([future], _LOOK_S).not_done:
                    bar.seen(sum(shares))
                yield future.result()
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            raise


_shares: MutableSequence[float] = []  # of a process of the pool: how much of each film is done


def _alone(shares: MutableSequence[float]) -> None:
    """A process of the pool has one core, and leaves Ctrl-C to the one that started it."""
    global _shares
    _shares = shares
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    atexit.register(os._exit, 0)  # it holds nothing that taking its libraries down one by one would save
    import cv2

    cv2.setNumThreads(1)


def _one(detector: tuple[str, float], as_json: bool, file: str, at: int) -> tuple[str, bool, str]:
    from pipelines.commands.cuts_lines import lines  # decoders and arrays: not before the processes are started

    def seen(share: float) -> None:
        _shares[at] = share

    try:
        return lines(detector[0], as_json, file, seen, detector[1])
    finally:
        seen(1.0)

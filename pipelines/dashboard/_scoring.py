"""Captions for the kept clips that have none, and scores for corrected clips, started from Browse.

Both run `clipmill score` in a process of its own: models take gigabytes that the dashboard would never give back.
"""

import atexit
import shlex
import subprocess
import sys
import tempfile
from typing import Any, Literal

import numpy as np
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, correction_of
from curation.decisions.decide import marked
from pipelines.catalog import formatting, listing
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError
from pipelines.catalog.missing_captions import caption_command
from pipelines.dashboard._browser import Browser
from pipelines.job.status.live import read_live

Action = Literal["caption", "score"]
_MOST_CLIPS = 100_000  # all captions are read after every edit, which must not hold up the grid
_NEW_CAPTIONER = (
    "This dataset has no captioner. SmolVLM2 (2 GB, downloaded once) will write one sentence for each kept clip "
    "that has no caption, which is slow without a GPU. You can go on editing meanwhile."
)


def outstanding(browser: Browser) -> dict[str, int]:
    """How many kept clips have no caption, and how many corrected clips have stale scores."""
    scores, edits = browser.scores, browser.edits
    if not browser.view.saved or scores.clips > _MOST_CLIPS:
        return {}
    with marked(scores, browser.bounds) as marks:
        uncaptioned = marks.keeps & np.asarray(pc.is_null(listing.captions(scores, edits)))
    sql = f"SELECT {CORRECTION} FROM clips WHERE {CORRECTION} IS NOT NULL"
    corrections = [correction_of({CORRECTION: text}) for (text,) in browser.data.ask(sql)] if edits.corrected else []
    return {"uncaptioned": int(uncaptioned.sum()), "stale": sum(bool(each and each.stale) for each in corrections)}


def score_command(dataset: Dataset, decision: str | None, action: Action) -> list[str]:
    """Raises DatasetError without a saved decision."""
    if decision is None:
        raise DatasetError("save these rules on the Decide page first")
    if action == "caption":
        return caption_command(dataset, decision)
    return ["clipmill", "score", str(dataset), "--decision", decision, "--only", "corrected"]


def described(command: list[str], runs_here: bool) -> dict[str, str]:
    """The command, and a `note` if the user must know something before it runs."""
    note = _NEW_CAPTIONER if "--set" in command else ""
    if not runs_here:
        note = "This dashboard does not start jobs. Run this command, then load the page again."
    return {"command": shlex.join(command), "note": note}


class ScoringRun:
    """One `clipmill` process. It outlives the tab that started it, and ends with the dashboard."""

    def __init__(self, dataset: Dataset, command: list[str]) -> None:
        self._dataset, self._began, self._stopped = dataset, False, False
        self._log = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        program = [sys.executable, "-m", "pipelines.commands.main", *command[1:]]
        self._process = subprocess.Popen(program, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=self._log)
        atexit.register(self.stop)

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def stop(self) -> None:
        self._stopped = self._stopped or self.is_running
        self._process.terminate()

    def status(self) -> dict[str, Any]:
        """`job` with its progress while it runs, else `ended` with a message."""
        if self.is_running:
            return {"job": self._progress()}
        if self._stopped:
            return {"ended": {"failed": False, "message": "scoring was stopped; start it again to resume"}}
        if self._process.returncode == 0:
            return {"ended": {"failed": False, "message": "scoring has finished"}}
        self._log.seek(0)
        last_line = self._log.read().strip().rpartition("\n")[2].removeprefix("clipmill: ")
        return {"ended": {"failed": True, "message": f"scoring failed: {last_line or self._process.returncode}"}}

    def _progress(self) -> dict[str, Any]:
        live = read_live(self._dataset.storage)
        if self._stopped or live is None or not live.running or not live.sources:
            return {
                "words": "Stopping …" if self._stopped else "Finishing …" if self._began else "Loading the models …"
            }
        self._began = True
        words = (
            f"{live.stage.capitalize()}: {formatting.count(live.sources_done)} of {formatting.clip_count(live.sources)}"
        )
        return {"words": words, "done": live.sources_done, "total": live.sources}

"""Captions for the kept clips that have none, scores for corrected clips, and short shots, started from Browse.

Each runs `clipmill` in a process of its own: models take gigabytes that the dashboard would never give back.
A service puts them into its queue instead. Other pages link to Browse with `?offer=ACTION`.
"""

import atexit
import re
import shlex
import subprocess
import sys
import tempfile
from itertools import pairwise
from typing import Any, Literal, Protocol

from curation.clips.correction import CORRECTION, correction_of
from curation.dataset.parts import NAME as PARTS
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.missing_captions import caption_command
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.statistics.caption_words import uncaptioned_clips
from pipelines.catalog.statistics.funnel import corrected_clips
from pipelines.catalog.statistics.mixed_versions import unifying_command
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.words import formatting
from pipelines.dashboard.browse.browser import Browser
from pipelines.job.lowered_minimum import NAME as LOWERED
from pipelines.job.status.live import read_live
from pipelines.spec import SpecError
from pipelines.spec.changes import Scoring, resolve

Action = Literal["caption", "score", "short", "embed", "rescore", "complete", "unify", "recaption", "transcribe"]
_ACTIVITIES: dict[Action, str] = {
    "caption": "captioning",
    "score": "scoring",
    "short": "adding short shots",
    "embed": "embedding",
    "rescore": "scoring",
    "complete": "scoring",
    "unify": "scoring",
    "recaption": "captioning",
    "transcribe": "transcribing",
}
_ONLY: dict[Action, str] = {"score": "corrected", "recaption": "flawed-captions"}
_TRANSCRIBER = "models.roles.transcript=whisper_base"
_EMBEDDING = "models.profile=offline"
_NOTES: dict[Action, str] = {
    "embed": "Every clip gets an embedding, and the other scores of the profile offline. Its models run on a CPU.",
    "rescore": "The kept clips get the scores that are missing or stale. Then write their shards again.",
    "complete": "All clips get the scores of their job that are missing or stale.",
    "unify": "The clips with the older version of such a score are measured again. Their verdicts can change.",
    "recaption": "The kept clips with a flawed caption get a new one. Then write their shards again.",
    "transcribe": "Whisper (base, downloaded once) writes down what is said in the kept clips.",
}
_QUEUED = "The job goes into the queue again, and gives these clips what they lack."
SHORT_MIN_S = 1.0
"""The `clips.min` that Browse offers. Wan's shortest useful piece, 17 frames at 16 fps, takes a little more."""
_NEW_CAPTIONER = (
    "This dataset has no captioner. SmolVLM2 (2 GB, downloaded once) will write one sentence for each kept clip "
    "that has no caption, which is slow without a GPU. You can keep editing meanwhile."
)
_SHORT_SHOTS = (
    f"Shots of at least {SHORT_MIN_S:g} s become clips, in all videos of this dataset. The videos that have short "
    "shots are read again. The other clips and your edits stay as they are."
)


class Queue(Protocol):
    """A service's queue. `job` is a dataset's name."""

    def score(self, job: str, scoring: Scoring) -> object: ...

    def lower_minimum(self, job: str, min_s: float) -> object: ...


def can_add_short_shots(dataset: Dataset) -> bool:
    """Whether the dataset has a job of its own, whose minimum is higher than the offered one, or unfinished."""
    if dataset.storage.exists(PARTS):
        return False
    try:
        min_s = resolve(str(dataset), ()).clips.min
    except SpecError:
        return False
    return min_s > SHORT_MIN_S or (min_s == SHORT_MIN_S and dataset.storage.exists(LOWERED))


def outstanding(browser: Browser) -> dict[str, int]:
    """How many kept clips have no caption, and how many corrected clips have stale scores."""
    scores, edits = browser.scores, browser.edits
    if not browser.view.saved:
        return {}
    uncaptioned = uncaptioned_clips(scores) & judge(scores, browser.bounds).kept
    if uncaptioned:
        uncaptioned -= with_ids(scores, edits.captions()["clip_id"])
    corrected = scores.take_rows(corrected_clips(scores).places(), [CORRECTION]).to_pylist() if edits.corrected else []
    stale = sum(bool(each and each.stale) for each in map(correction_of, corrected))
    return {"uncaptioned": len(uncaptioned), "stale": stale}


def _command(dataset: Dataset, decision: str | None, action: Action) -> list[str]:
    """Raises DatasetError if it needs a saved decision, and there is none."""
    if action == "short":
        return ["clipmill", "curate", "--add", "-o", str(dataset), "--set", f"clips.min={SHORT_MIN_S:g}s"]
    if action == "embed":
        return ["clipmill", "score", str(dataset), "--set", _EMBEDDING]
    if action == "complete":
        return ["clipmill", "score", str(dataset)]
    if action == "unify":
        return unifying_command(open_catalog(dataset).now(), str(dataset))
    if decision is None:
        raise DatasetError("save these rules on the Decide page first")
    if action == "caption":
        return caption_command(dataset, decision)
    command = ["clipmill", "score", str(dataset), "--decision", decision]
    if action == "transcribe":
        return [*command, "--set", _TRANSCRIBER]
    return command if action == "rescore" else [*command, "--only", _ONLY[action]]


def enqueue(queue: Queue, name: str, dataset: Dataset, decision: str | None, action: Action) -> None:
    """Have a service do what the action's command would. Raises DatasetError, and the service's own errors."""
    if action == "short":
        queue.lower_minimum(name, SHORT_MIN_S)
        return
    options = list(pairwise(_command(dataset, decision, action)))
    changes = tuple(value for option, value in options if option == "--set")
    queue.score(name, Scoring(changes, dict(options).get("--decision"), dict(options).get("--only")))


def described(
    dataset: Dataset, decision: str | None, action: Action, runs_here: bool, has_queue: bool = False
) -> dict[str, Any]:
    """The action's command, whether the page can start it, and a `note` if the user must know something before."""
    command, note = _command(dataset, decision, action), _NOTES.get(action, "")
    can_start = runs_here or has_queue
    if not can_start:
        note = "This dashboard does not start jobs. Run this command, then load the page again."
    elif action == "short":
        note = _SHORT_SHOTS
    elif action == "caption" and "--set" in command:
        note = _NEW_CAPTIONER
    elif not runs_here:
        note = note or _QUEUED
    return {"command": shlex.join(command), "note": note, "canStart": can_start}


def start(dataset: Dataset, decision: str | None, action: Action) -> ScoringRun:
    """Start the action's command."""
    return ScoringRun(_command(dataset, decision, action), dataset, _ACTIVITIES[action])


class ScoringRun:
    """One `clipmill` process. It outlives the tab that started it, and ends with the dashboard."""

    def __init__(self, command: list[str], dataset: Dataset, activity: str) -> None:
        self._dataset, self._began, self._stopped = dataset, False, False
        self.activity = activity
        self._log = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        program = [sys.executable, "-P", "-m", "pipelines.commands.main", *command[1:]]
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
            return {"ended": {"failed": False, "message": f"{self.activity} was stopped; start it again to resume"}}
        self._log.seek(0)
        log = self._log.read().strip()
        if self._process.returncode == 0:
            summary = ". ".join(re.findall(r"short shots: (.*?)(?:; keep any with: .*)?$", log, re.MULTILINE))
            return {"ended": {"failed": False, "message": summary or f"{self.activity} has finished"}}
        last_line = log.rpartition("\n")[2].removeprefix("clipmill: ")
        why = last_line or self._process.returncode
        return {"ended": {"failed": True, "message": f"{self.activity} failed: {why}"}}

    def _progress(self) -> dict[str, Any]:
        live = read_live(self._dataset.storage)
        if self._stopped or live is None or not live.running or not live.sources:
            return {
                "words": "Stopping …" if self._stopped else "Finishing …" if self._began else "Loading the models …"
            }
        self._began = True
        done, total = formatting.count(live.sources_done), formatting.count(live.sources)
        stage = self.activity if live.stage == "scoring" else live.stage
        words = f"{stage.capitalize()}: {done} of {total} {live.unit[:-1] if live.sources == 1 else live.unit}"
        return {"words": words, "done": live.sources_done, "total": live.sources}

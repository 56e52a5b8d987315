"""What people prefer: the study of `clipmill evaluate study`, on the videos of a comparison.

Every held-out clip is shown once for each pair of subsets, by the models of one seed, and the seeds take turns.
"""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from pipelines.ablation.study import Comparison, Study, StudyError

_COMMAND = [sys.executable, "-P", "-m", "pipelines.commands.main", "evaluate", "study"]


def folder_of(study: Study, comparison: Comparison) -> Path:
    """Where the study with raters is."""
    return study.folder / comparison.name / "raters"


def make(study: Study, comparison: Comparison) -> Path:
    """Make the study with raters, unless it is there. Raises StudyError."""
    made = folder_of(study, comparison)
    if not made.exists():
        places = []
        for subset in comparison.subsets:
            chosen = made.with_name("raters-videos") / subset
            chosen.mkdir(parents=True, exist_ok=True)
            clips = (made.parent / "held-out.txt").read_text().split()
            for place, clip in enumerate(clips):
                video = made.parent / "videos" / subset / f"{clip}-{place % study.asked.seeds}.mp4"
                link = chosen / f"{clip}.mp4"
                if video.exists() and not link.is_symlink():
                    link.symlink_to(video.absolute())
            places.append(f"{subset}={chosen}")
        _run("make", *places, "-o", str(made))
    return made


def ratings(study: Study, comparison: Comparison) -> dict[str, Any] | None:
    """Elo of each subset with its interval, and the votes; None before the first vote. Raises StudyError."""
    made = folder_of(study, comparison)
    if not (made / "votes.jsonl").exists():
        return None
    found = json.loads(_run("score", str(made), "--json"))
    rated = next(iter(found["ratings"].values()))
    votes = sum(each["wins"] for each in rated.values())
    return {"subsets": rated, "votes": votes, "tasks": found["tasks"], "done": found["tasks_done"]} if votes else None


def _run(*arguments: str) -> str:
    done = subprocess.run([*_COMMAND, *arguments], capture_output=True, text=True)
    if done.returncode:
        raise StudyError(done.stderr.strip().rpartition("\n")[2].removeprefix("Error: "))
    return done.stdout

"""Gates: rules that stop a clip during the job, so that later stages do not work on it."""

from collections.abc import Sequence

from curation.decisions.matching import breaks
from curation.decisions.rules import Rule
from curation.scoring.finished_clip import FinishedClip


def apply_gates(clip: FinishedClip, gates: Sequence[Rule]) -> None:
    """Record the first gate that the clip breaks, and free its frames. A missing value breaks none."""
    row = clip.row | {"media_size": len(clip.data)}
    clip.row["gate"] = row.get("gate") or next((gate.score for gate in gates if breaks(gate, row)), None)
    if clip.row["gate"]:
        clip.keep_frames(key_frames=False, small_frames=False)

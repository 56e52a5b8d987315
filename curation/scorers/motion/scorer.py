"""How much moves in a clip, from Farneback flow at 2 fps (the paper's appendix C), and how the camera moves."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from curation.scorers.motion.camera import LABELS
from curation.scoring.built_in import SOURCE, BuiltIn
from curation.scoring.column import Column, field
from curation.scoring.scorer import SMALL_FRAMES, ClipInput, Context

FLOW_UNIT = "px of the 16-px field per 0.5 s"
_FIT = (
    field("flow_dx", pa.float32(), "mean horizontal flow", FLOW_UNIT),
    field("flow_dy", pa.float32(), "mean vertical flow", FLOW_UNIT),
    field("flow_divergence", pa.float32(), "divergence of the global fit", "1 per 0.5 s"),
    field("flow_curl", pa.float32(), "curl of the global fit", "1 per 0.5 s"),
    field("flow_residual", pa.float32(), "mean flow left after the global fit", FLOW_UNIT),
)


class Motion(BuiltIn):
    stage = SOURCE
    frames = SMALL_FRAMES
    batch = 1
    columns = (
        Column("motion.coarse", "number", FLOW_UNIT, "mean magnitude of coarse optical flow", "high"),
        Column(
            "camera",
            "label",
            doc="static, horizontal, vertical, zooming, rotating or complex",
            labels=LABELS,
            beside=_FIT,
        ),
    )

    def model(self, column: Column) -> str:
        from curation.scorers.motion._camera_tracks import NAME
        from curation.scorers.motion.coarse_flow import CoarseMotion

        return NAME if column.name == "camera" else CoarseMotion.name

    def setup(self, context: Context) -> None:
        from curation.scorers.motion.coarse_flow import CoarseMotion

        self._motion = CoarseMotion()

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.motion._camera_tracks import tracked_label

        return [
            motion_values(self._motion.score(clip.frames, clip.times))
            | {"camera": tracked_label(clip.frames, clip.times)}
            for clip in clips
        ]


def motion_values(scored: Any) -> dict[str, Any]:
    """The columns of a `MotionScore`."""
    measured = {"motion_coarse": scored.score, "flow_dx": scored.mean_dx, "flow_dy": scored.mean_dy}
    measured |= {"flow_divergence": scored.divergence, "flow_curl": scored.curl, "flow_residual": scored.residual}
    # Optical flow differs between processes in its last bits; a dataset must not.
    return {name: float(np.float32(round(value, 6))) for name, value in measured.items()} | {"camera": scored.camera}

"""How much moves in a clip, by Farneback flow over 0.5 s (the paper's appendix C), and how camera and subject move."""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Self

import numpy as np
import pyarrow as pa

from curation.scorers.base import Inspection
from curation.scorers.motion.camera import LABELS
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import SMALL_FRAMES, ClipInput, Context
from curation.weights.registry import with_hashes
from curation.weights.retired import OF_CLIP

FLOW_UNIT = "px of the 16-px field per 0.5 s"
_FIT = (
    field("flow_dx", pa.float32(), "mean horizontal flow", FLOW_UNIT),
    field("flow_dy", pa.float32(), "mean vertical flow", FLOW_UNIT),
    field("flow_divergence", pa.float32(), "divergence of the global fit", "1 per 0.5 s"),
    field("flow_curl", pa.float32(), "curl of the global fit", "1 per 0.5 s"),
    field("flow_residual", pa.float32(), "mean flow left after the global fit", FLOW_UNIT),
)
_CONFIDENCE = field("camera_confidence", pa.float32(), "how certain the camera label is", "probability")
_COLUMNS = {
    "score": "motion_coarse",
    "mean_dx": "flow_dx",
    "mean_dy": "flow_dy",
    "divergence": "flow_divergence",
    "curl": "flow_curl",
    "residual": "flow_residual",
}


class Motion(Inspection):
    frames = replace(SMALL_FRAMES, short_side=64)  # the size of the flow
    needs = ("motion_coarse",)  # the fit beside `camera` is of the same flow, so both are renewed together
    columns = (
        Column(
            "motion.coarse",
            "number",
            FLOW_UNIT,
            "mean magnitude of coarse optical flow",
            "high",
            words=Words(
                "motion", "too little motion", "too much motion", about="how much the image moves; 0 is a still image"
            ),
        ),
        Column(
            "camera",
            "label",
            doc="static, horizontal, vertical, zooming, rotating or complex",
            labels=LABELS,
            beside=(*_FIT, _CONFIDENCE),
            words=Words("camera motion"),
        ),
        Column(
            "motion.subject",
            "number",
            FLOW_UNIT,
            "speed of what moves against the background",
            "high",
            words=Words(
                "subject motion",
                "too little action",
                "too much action",
                about="how fast the subject moves; 0 is a still scene, also if the camera moves",
            ),
        ),
    )

    _is_papers = False

    def as_paper(self) -> Self:
        """Return a copy that takes the flow between frames 0.5 s apart, without chaining it through those between."""
        papers = copy.copy(self)
        papers._is_papers = True
        return papers

    def model(self, column: Column) -> str:
        from curation.scorers.motion._camera_label import NAME, WEIGHTS
        from curation.scorers.motion.coarse_flow import CoarseMotion

        models = {"camera": with_hashes(NAME, WEIGHTS), "motion.subject": "camera_path"}
        return models.get(column.name, CoarseMotion.name if self._is_papers else "motion_coarse@2") + OF_CLIP

    def setup(self, context: Context) -> None:
        from curation.scorers.motion.coarse_flow import CoarseMotion

        self._motion = CoarseMotion()
        if self._is_papers and context.device != "cpu":
            from curation.scorers.motion.farneback_torch import CoarseMotionOnDevice

            self._motion = CoarseMotionOnDevice(context.device)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        measured = zip(clips, self._measure(clips), strict=True)
        return [motion_values(numbers) | _path_values(clip) for clip, numbers in measured]

    def _measure(self, clips: Sequence[ClipInput]) -> list[dict[str, float]]:
        from curation.scorers.motion._chained_flow import chained_motion

        if self._is_papers:
            return self._motion.measure([(clip.frames, clip.times) for clip in clips])
        return list(map(chained_motion, clips))


def _path_values(clip: ClipInput) -> dict[str, Any]:
    """Return the columns that follow from the camera's path."""
    from curation.scorers.frames import scene_of
    from curation.scorers.motion._camera_label import label_and_confidence

    path = scene_of(clip, clip.row).camera_path
    label, confidence = label_and_confidence(path)
    return {"camera": label, _CONFIDENCE.name: confidence, "motion_subject": round(path.subject_speed(), 3)}


def motion_values(measured: Mapping[str, float]) -> dict[str, Any]:
    """The columns for what `CoarseMotion.measure` gives."""
    # Optical flow differs between processes in its last bits; a dataset must not.
    return {column: float(np.float32(round(measured[name], 6))) for name, column in _COLUMNS.items()}

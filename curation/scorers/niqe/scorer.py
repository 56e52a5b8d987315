"""No-reference image quality."""

from curation.scoring.column import Column
from curation.scoring.frame_model import FrameModel


class Niqe(FrameModel):
    columns = (
        Column(
            "niqe",
            "per_frame",
            "distance",
            "NIQE: how far the frame is from pristine photographs; lower is better",
            "low",
            role="quality",
        ),
    )

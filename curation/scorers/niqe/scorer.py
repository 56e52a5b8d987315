"""No-reference image quality."""

from curation.scorers.base import FrameModel
from curation.scoring.column import Column, Words


class Niqe(FrameModel):
    columns = (
        Column(
            "niqe",
            "per_frame",
            "distance",
            "NIQE: how far the frame is from pristine photographs; lower is better",
            "low",
            role="quality",
            words=Words("image quality (NIQE)", high="low image quality"),
        ),
    )

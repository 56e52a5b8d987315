"""What a job found in the frames of a clip that was trimmed, split or joined since.

The job saw the whole video. A search of the corrected clip alone misses some of that, so it starts from these findings.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from curation.clips.mask import OVERLAY_BOXES, MaskBox
from curation.scorers.overlays._phone import CONTROLS
from curation.scorers.overlays._repair import CERTAIN, LIKELY, Overlay, Timeline
from curation.scorers.overlays.bars import Rect

_PANEL = (LIKELY + CERTAIN) / 2  # a phone's control panel must go, and does not count in `overlay_area`
_ROUNDING_S = 0.001  # of the stored times


def earlier_overlays(findings: Mapping[str, Any], size: tuple[int, int], timeline: Timeline) -> list[Overlay]:
    """Return the overlays of `job_findings` in frames of this width and height."""
    boxes = [
        (MaskBox._make(box[name] for name in MaskBox._fields), box["probability"])
        for box in findings.get(OVERLAY_BOXES, ())
    ]
    if findings.get("clean_reason") == CONTROLS:
        boxes.append((MaskBox(0, 0, 1, 1, findings["clean_end_s"], np.inf), _PANEL))
    overlays = []
    for (*sides, start_s, end_s), probability in boxes:
        first, stop = np.searchsorted(timeline.edges_s, [start_s - _ROUNDING_S, end_s - _ROUNDING_S])
        if frames := timeline.whole[first:stop]:
            in_pixels = Rect(*np.multiply(sides, size * 2).round().astype(int).tolist())
            overlays.append(Overlay(in_pixels, probability, (frames,)))
    return overlays

"""What only a clip's whole video shows. It travels with the clip, and the dataset stores it beside the clip's file."""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

PNG_ZERO = 128
"""The gray level of `shared_png` where the shots share nothing."""


@dataclass(frozen=True)
class Evidence:
    """The default is what is known of a clip alone. Boxes are (left, top, right, bottom) in `ClipFrames.sampled`.

    Attributes:
        picture: the image inside the video's bars.
        exact_edges: those of its sides that are sharp, as fractions of the frame.
        button: a phone's floating button.
        shared_png: the detail that the video's shots share, such as a logo; see `shared`. It may be empty.
        candidates: start frame, end frame and confidence of each possible cut in the clip; None if they are unknown.
        after_s: how long the video continues after the clip.
        min_s: the shortest clip that its job delivers.
        is_cut_already: whether the user has chosen the clip's ends, by `cuts.detector: off`.
        job_findings: of a corrected clip, the bars and overlays that its job found.
    """

    picture: Sequence[int] | None = None
    exact_edges: Mapping[str, float] = field(default_factory=dict)
    button: Sequence[int] | None = None
    shared_png: bytes = field(default=b"", repr=False)
    candidates: Sequence[tuple[int, int, float]] | None = None
    after_s: float = math.inf
    min_s: float = 0.0
    is_cut_already: bool = False
    job_findings: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def shared(self) -> NDArray[np.int16] | None:
        """The signed levels of that detail."""
        if not self.shared_png:
            return None
        import cv2  # a scorer's declaration does not need it

        return (
            np.array(cv2.imdecode(np.frombuffer(self.shared_png, np.uint8), cv2.IMREAD_GRAYSCALE), np.int16) - PNG_ZERO
        )

    def as_bytes(self) -> bytes:
        """Return a line of JSON, followed by the PNG."""
        values = asdict(self)
        png: bytes = values.pop("shared_png")
        return json.dumps(values).encode() + b"\n" + png


def read_evidence(data: bytes | memoryview) -> Evidence:
    """The inverse of `Evidence.as_bytes`. It leaves out what only a later release knows. Raises ValueError."""
    line, _, png = bytes(data).partition(b"\n")
    values = json.loads(line or "{}")
    return Evidence(shared_png=png, **{name: values[name] for name in values.keys() & Evidence.__dataclass_fields__})

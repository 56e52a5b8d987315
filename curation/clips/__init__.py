"""Clips: from cuts to spans (`plan`), and from spans to mp4 files (`cut_clips`).

    planned = plan(info, cuts)                       # spans, and where the other seconds went
    for clip in cut_clips(info, planned.spans):      # streamed, in order
        ...

Three modes. `smart` copies whole groups of pictures and re-encodes only the frames at the edges; `keyframe` copies and
gives up what lies before the first key frame of a shot (arXiv 2311.15127, appendix C); `exact` re-encodes everything.
"""

import sys
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Any

from curation.clips.clip import MODES, Clip, ClipFailure, ClipSpan, EncodedClip, Mode

if TYPE_CHECKING:
    from curation.clips.cut import cut_clips
    from curation.clips.plan import Plan, plan

__all__ = ["MODES", "Clip", "ClipFailure", "ClipSpan", "EncodedClip", "Mode", "Plan", "cut_clips", "plan"]
_ON_DEMAND = {"cut_clips": "cut", "Plan": "plan", "plan": "plan"}


class _Package(ModuleType):
    """Loads the codecs on first use: deciding needs `delivery`, and none of them."""

    def __getattr__(self, name: str) -> Any:
        if name not in _ON_DEMAND:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_ON_DEMAND[name]}"), name)

    def __setattr__(self, name: str, value: Any) -> None:
        if not (name == "plan" and isinstance(value, ModuleType)):  # importing the module must not hide the function
            super().__setattr__(name, value)


sys.modules[__name__].__class__ = _Package

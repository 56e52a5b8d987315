"""The kinds of captions, and which one goes with a clip."""

from collections.abc import Mapping
from typing import Any

CAPTIONS = ("source", "merged", "short", "long", "spatial", "temporal")
"""The captions that a clip can have, as `caption_<kind>`. The first one that is there goes with the clip (its `.txt` in
a shard). `source` is the caption that came with the video, in a list or a sidecar. Of the paper's two captioners the
spatial one came out better (appendix E.2.2)."""

EDITED = "caption_edited"
"""A manual edit, which replaces all of them. It is not stored in `clips/`: readers add it to the rows."""

CAPTION_ORDER = (EDITED, *(f"caption_{kind}" for kind in CAPTIONS))
CAPTION = "caption"
"""The key of `clip_caption` in a sample's JSON and in a selection's rows."""


def clip_caption(row: Mapping[str, Any]) -> str | None:
    """The caption that goes with a clip, from its row."""
    return next(filter(None, map(row.get, CAPTION_ORDER)), None)

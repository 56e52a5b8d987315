"""One clip of a dataset, for scripts and notebooks."""

import base64
import html
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.delivery import FOR_SHARDS, Delivery, plan_delivery
from curation.fetch.member import file_name
from curation.scorers.captions.kinds import clip_caption
from curation.scorers.transcript.writing import clip_transcript
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.queries.clip_columns import delivered_values
from pipelines.catalog.tables.media import clip_media


class Clip(Mapping[str, Any]):
    """A clip: its columns (`clip["height"]` or `clip.height`), its MP4 file and its frames. It plays in a notebook.

    All three describe the delivered clip: upright, tone-mapped, and repaired in a selection with `crop: auto`.
    """

    def __init__(
        self, dataset: Dataset, row: dict[str, Any], crop_limit: float | None = None, masks: bool = False
    ) -> None:
        self._dataset, self._row, self._crop_limit, self._masks = dataset, row, crop_limit, masks

    def __getitem__(self, column: str) -> Any:
        return self._delivered[column.replace(".", "_")]

    def __getattr__(self, column: str) -> Any:
        if column.startswith("_") or column not in self._row:
            raise AttributeError(f"a clip has no column {column!r}; list(clip) names them all")
        return self._delivered[column]

    def __iter__(self) -> Iterator[str]:
        return iter(self._row)

    def __len__(self) -> int:
        return len(self._row)

    @cached_property
    def _delivered(self) -> dict[str, Any]:
        return self._row | delivered_values(self._row, self.delivery)

    @property
    def stored(self) -> Mapping[str, Any]:
        """The columns before any crop or trim of `crop: auto`, with the times of a manual correction."""
        return self._row

    @property
    def caption(self) -> str | None:
        """The caption that shards hold for this clip, if it has one."""
        return clip_caption(self._row)

    @property
    def transcript(self) -> str | None:
        """What is said in the delivered clip, with any edit; `clip["transcript"]` is the model's text."""
        return clip_transcript(self._delivered)

    @property
    def delivery(self) -> Delivery:
        """What becomes of the stored clip in an export: its `box`, `size`, `frames`, `rate_fps` and `mask`.

        It `is_stored` if it is copied.
        """
        return plan_delivery(self._row, self._crop_limit, FOR_SHARDS, masks=self._masks)

    def read_bytes(self, *, stored: bool = False) -> bytes:
        """The MP4 file as shards with the default options hold it, or as it is `stored`.

        Raises CannotDecode if it is missing or has changed.
        """
        data = clip_media(self._dataset, self._row)
        if stored:
            return data
        from curation.clips.render import render  # brings the codecs, which deciding does not need

        return render(data, self.delivery)

    def __bytes__(self) -> bytes:
        return self.read_bytes()

    def frames(self, fps: float | None = None, short_side: int | None = None) -> NDArray[np.uint8]:
        """Decode the clip: (frames, height, width, 3) RGB, upright. `clip["frames"]` is its number of frames.

        Args:
            fps: sample at this rate; by default every frame.
            short_side: scale down to this many pixels; by default the full size.
        """
        from curation.clips.render import render_frames

        if any(each is not None and not each > 0 for each in (fps, short_side)):
            raise ValueError(f"fps and short_side must be positive, got {fps} and {short_side}")
        return render_frames(clip_media(self._dataset, self._row), self.delivery, fps, short_side)

    def __repr__(self) -> str:
        where = f"{file_name(self.source_uri)} at {self.start_s:.1f} s"
        return f"<Clip {self.clip_id}: {self.duration_s:.1f} s, {self.width}x{self.height}, {where}>"

    def _repr_html_(self) -> str:
        data = base64.b64encode(self.read_bytes()).decode()
        return (
            f'<video controls loop muted style="max-width:100%;max-height:360px" src="data:video/mp4;base64,{data}">'
            f"</video><div>{html.escape(self.caption or repr(self)[1:-1])}</div>"
        )

"""One clip of a dataset, for scripts and notebooks."""

import base64
import html
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.dataset.schema import clip_caption
from curation.decisions.crop import delivered, repair_of
from curation.errors import CannotDecode
from curation.fetch.member import file_name
from pipelines.catalog.dataset import Dataset
from pipelines.export.shards.write import clip_media


class Clip(Mapping[str, Any]):
    """A clip: its columns (`clip["height"]` or `clip.height`), its MP4 file and its frames. It plays in a notebook.

    In a selection with `crop: auto`, file and frames are the repaired ones; the columns describe the stored clip.
    """

    def __init__(self, dataset: Dataset, row: dict[str, Any], crop_limit: float | None = None) -> None:
        self._dataset, self._row, self._crop_limit = dataset, row, crop_limit

    def __getitem__(self, column: str) -> Any:
        return self._row[column.replace(".", "_")]

    def __getattr__(self, column: str) -> Any:
        if column.startswith("_") or column not in self._row:
            raise AttributeError(f"a clip has no column {column!r}; list(clip) names them all")
        return self._row[column]

    def __iter__(self) -> Iterator[str]:
        return iter(self._row)

    def __len__(self) -> int:
        return len(self._row)

    @property
    def caption(self) -> str | None:
        """The caption that shards hold for this clip, if it has one."""
        return clip_caption(self._row)

    def read_bytes(self) -> bytes:
        """The MP4 file. Raises CannotDecode if the dataset's media is missing or has changed."""
        return delivered(clip_media(self._dataset, self._row), repair_of(self._row, self._crop_limit))

    def __bytes__(self) -> bytes:
        return self.read_bytes()

    def frames(self, fps: float | None = None, short_side: int | None = None) -> NDArray[np.uint8]:
        """Decode the clip: (frames, height, width, 3) RGB, upright. `clip["frames"]` is its number of frames.

        Args:
            fps: sample at this rate; by default every frame.
            short_side: scale down to this many pixels; by default the full size.
        """
        from curation.video.frames import FilmFrames  # the decoders, which a table alone does not need
        from curation.video.probe import probe

        if any(each is not None and not each > 0 for each in (fps, short_side)):
            raise ValueError(f"fps and short_side must be positive, got {fps} and {short_side}")
        with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
            path = Path(folder) / "clip.mp4"
            path.write_bytes(self.read_bytes())
            video = FilmFrames(probe(path))
            wanted = video.info.pts if fps is None else video.grid(fps)
            frames = [frame for _, frame in video.full(wanted.tolist(), short_side_px=short_side)]
        if len(frames) != len(wanted):
            raise CannotDecode("undecodable", f"clip {self.clip_id}: {len(frames)} of {len(wanted)} frames decode")
        return np.stack(frames)

    def __repr__(self) -> str:
        where = f"{file_name(self.source_uri)} at {self.start_s:.1f} s"
        return f"<Clip {self.clip_id}: {self.duration_s:.1f} s, {self.width}x{self.height}, {where}>"

    def _repr_html_(self) -> str:
        data = base64.b64encode(self.read_bytes()).decode()
        return (
            f'<video controls loop muted style="max-width:100%;max-height:360px" src="data:video/mp4;base64,{data}">'
            f"</video><div>{html.escape(self.caption or repr(self)[1:-1])}</div>"
        )

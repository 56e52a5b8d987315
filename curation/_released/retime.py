"""A clip again at another frame rate and size, in pieces of fixed length. `curation.clips.delivery` replaces it."""

import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from curation.clips.clip import Stretch
from curation.clips.delivery import Audio, OutputFormat, plan_delivery
from curation.clips.render import render_pieces
from curation.video.probe import probe


def retimed(
    data: bytes,
    stretches: Sequence[Stretch],
    *,
    rate_fps: int,
    size: tuple[int, int],
    sound: bool,
    silence: bool = False,
    even_motion: bool = False,
) -> Iterator[bytes]:
    """Each stretch as an mp4 of exactly its frames, H.264 and AAC. Raises CannotDecode."""
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        path = Path(folder) / "clip.mp4"
        path.write_bytes(data)
        info = probe(path, stored=True)
    width, height = info.display_size
    row = {"width": width, "height": height, "frames": info.frames, "duration_s": info.duration_s}
    row["rate_fps"] = info.frames / info.duration_s
    audio: Audio = "keep" if sound else "drop"
    if silence:
        audio = "always" if sound else "silence"
    wanted = OutputFormat("h264", size, rate_fps, even_motion, audio=audio)
    yield from render_pieces(data, replace(plan_delivery(row, None, wanted), pieces=tuple(stretches)))

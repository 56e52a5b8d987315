"""A clip's bytes as a file, which the decoders need."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from curation.errors import writing_scratch
from curation.scratch import ScratchFolder
from curation.video.info import VideoInfo
from curation.video.probe import probe


@contextmanager
def probed(data: bytes | memoryview) -> Iterator[VideoInfo]:
    """The clip as a file that can be decoded inside the block. Raises CannotDecode."""
    with ScratchFolder() as folder:
        path = Path(folder) / "clip.mp4"
        with writing_scratch(path):
            path.write_bytes(data)
        yield probe(path, stored=True)

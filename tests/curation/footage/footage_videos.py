"""Small videos made by the ffmpeg binary, and what a job makes of them."""

import io
import subprocess
from pathlib import Path
from typing import Any

import av
import pytest

from curation.dataset.segment import Segment
from curation.scoring.finished_clip import FinishedClip
from curation.source import SourceReport, SourceSettings
from tests.curation.inspected import InspectingStage

X264 = "-c:v libx264 -preset ultrafast"


def ffmpeg(arguments: str, out: Path) -> Path:
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-y", *arguments.split(), str(out)], check=True)
    return out


def joined(out: Path, *parts: Path) -> Path:
    """Byte by byte, as recorders join transport streams."""
    out.write_bytes(b"".join(part.read_bytes() for part in parts))
    return out


def curated(
    path: Path, *, motion: bool = False, overlays: bool = False, columns: Any = None, **settings: Any
) -> tuple[list[FinishedClip], dict[str, Any]]:
    """The clips and the source's row, whose seconds add up."""
    chosen = SourceSettings(**{"min_s": 0.2} | settings)
    *segments, report = InspectingStage(chosen, overlays=overlays, columns=columns if motion else ()).run(path)
    assert isinstance(report, SourceReport)
    row = report.row
    lost = sum(value for name, value in row.items() if name.startswith("lost_"))
    assert row["kept_s"] + lost == pytest.approx(row["duration_s"])
    return [clip for each in segments if isinstance(each, Segment) for clip in each.clips], row


def decoded(data: Any) -> list[av.VideoFrame]:
    with av.open(io.BytesIO(bytes(data))) as container:
        return list(container.decode(video=0))

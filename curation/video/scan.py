"""How the frames of a clip were scanned."""

from typing import Literal

Scan = Literal["progressive", "deinterlaced", "detelecined", "interlaced"]
"""What a clip's pictures are, of the score `scan`."""

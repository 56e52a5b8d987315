"""`workers.preload` for a job that probably searches for text and overlays. Importing it compiles the text detector."""

from contextlib import suppress

import curation.scorers.overlays.overlays  # noqa: F401
import workers.preload  # noqa: F401
from curation.scorers.text.text_area import PPOCRTextArea

with suppress(Exception):  # a job that needs the detector loads it again, and reports why it cannot
    PPOCRTextArea()

"""`workers.preload` for a job with OCR. Importing it compiles the text detector."""

from contextlib import suppress

import workers.preload  # noqa: F401
from curation.scorers.text.text_area import PPOCRTextArea

with suppress(Exception):  # a job that needs the detector loads it again, and reports why it cannot
    PPOCRTextArea()

"""A default job has CLIP look at each clip, and finishes without it where the weights cannot be had."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from PIL import Image, ImageDraw, ImageFont

import clipmill
from curation.weights.fetch import is_at_hand
from curation.weights.implementations import CLIP_B32
from pipelines.errors import Refused
from pipelines.spec import parse_spec
from pipelines.spec.changes import resolve, stored_job
from pipelines.spec.checks import with_settled_checks
from tests.media import film_frames


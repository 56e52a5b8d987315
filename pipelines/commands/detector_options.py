"""How a command is told to look for cuts."""

from collections.abc import Callable
from typing import Any

import click

from curation.cuts import DETECTORS


def detector_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """`--detector` as `name`, and `--min-confidence`."""
    least = click.option(
        "--min-confidence",
        type=click.FloatRange(0, 1),
        default=0.5,
        show_default=True,
        help="Confidence threshold of cascade and transnetv2: lower finds more cuts, higher gives fewer false ones.",
    )
    name = click.option(
        "--detector",
        "name",
        type=click.Choice(DETECTORS),
        default="cascade",
        show_default=True,
        help="Shot detector. cascade: learned and fast. paper: the paper's passes at 1, 2 and 4 fps. transnetv2: a "
        "large network. adaptive, content: PySceneDetect's, hard cuts only. off: each video is one shot.",
    )
    return name(least(command))

"""Runs `clipmill sample` and reads its films."""

import subprocess
from pathlib import Path

import numpy as np
from click.testing import CliRunner, Result

from model.commands.sample import sample

QUICK = ["--steps", "2", "--seed", "5", "--size", "48x32"]


def run(*arguments: object) -> Result:
    return CliRunner().invoke(sample, [str(argument) for argument in arguments])


def succeed(*arguments: object) -> Result:
    result = run(*arguments)
    assert result.exit_code == 0, result.output
    return result


def ffmpeg_frames(path: Path, width: int, height: int) -> np.ndarray:
    """Decoded by another program than the one that wrote it."""
    command = ["ffmpeg", "-v", "error", "-i", str(path), "-f", "rawvideo", "-pix_fmt", "rgb24", "-"]
    raw = subprocess.run(command, check=True, capture_output=True).stdout
    return np.frombuffer(raw, np.uint8).reshape(-1, height, width, 3)

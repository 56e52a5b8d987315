"""Frames with text of a known area."""

import numpy as np
from PIL import Image, ImageDraw, ImageFont

LINE = "CLIPMILL 2026 sample"


def with_text(frame: np.ndarray, height_share: float, at: tuple[float, float] = (0.1, 0.4)) -> tuple[np.ndarray, float]:
    """The frame with a line of text drawn on it, and the share of the frame that the line's bounding box covers."""
    height, width = frame.shape[:2]
    picture = Image.fromarray(frame)
    draw = ImageDraw.Draw(picture)
    font = ImageFont.load_default(size=int(height * height_share))
    corner = (at[0] * width, at[1] * height)
    draw.text(corner, LINE, fill=(255, 255, 255), font=font)
    left, top, right, bottom = draw.textbbox(corner, LINE, font=font)
    return np.array(picture), (right - left) * (bottom - top) / (height * width)

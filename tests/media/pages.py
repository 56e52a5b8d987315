"""Frames that are full of drawn text: credits, a document, code, a slide and a chat."""

import random
from typing import NamedTuple

import numpy as np
from PIL import Image, ImageDraw, ImageFont

_WORDS = (
    "the of and to in is for with that by on as from river morning director camera light station between harbour "
    "people winter music second window report number through market garden engine letter question yellow island"
)
_CODE = ("def {}({}, {}=None):", "{} = {}.{}(0, 42)", "if {} in {}['{}']:", "return [{}(x) for x in {}]  # {}")


class Style(NamedTuple):
    paper: tuple[int, int, int]
    ink: tuple[int, int, int]
    leading: float


STYLES = {
    "credits": Style((0, 0, 0), (255, 255, 255), 1.25),
    "document": Style((250, 250, 245), (20, 20, 20), 1.2),
    "code": Style((30, 30, 36), (150, 200, 170), 1.35),
    "slide": Style((25, 60, 130), (240, 240, 240), 1.7),
    "chat": Style((225, 220, 210), (30, 30, 30), 1.9),
}


def page(
    kind: str,
    size: tuple[int, int],
    letters: float,
    filled: float = 1.0,
    *,
    seed: int = 0,
    font_file: str | None = None,
    behind: np.ndarray | None = None,
) -> tuple[np.ndarray, float]:
    """An RGB frame of this (width, height), and the fraction of it that the boxes of its lines cover.

    `letters` is the font's size and `filled` the height of the text, as fractions of the frame's height. `behind`
    replaces the plain background.
    """
    (width, height), style, rng = size, STYLES[kind], random.Random(seed)
    image = Image.new("RGB", size, style.paper) if behind is None else Image.fromarray(behind).resize(size)
    em = letters * height
    font = ImageFont.truetype(font_file, em) if font_file else ImageFont.load_default(em)
    draw, covered = ImageDraw.Draw(image), 0.0
    top = (1 - filled) * height * rng.random()
    for y in np.arange(top, top + filled * height - em, style.leading * em):
        text = _line(kind, rng, font, width * (0.9 if kind == "document" else rng.uniform(0.45, 0.9)))
        spare = width - font.getlength(text)
        starts = {"credits": spare / 2, "chat": rng.choice((0.03 * width, spare - 0.03 * width))}
        corner = starts.get(kind, 0.04 * width), y
        box = draw.textbbox(corner, text, font)
        if kind == "chat":
            draw.rounded_rectangle(np.add(box, np.multiply((-1, -1, 1, 1), 0.3 * em)).tolist(), 0.4 * em, "white")
        draw.text(corner, text, style.ink, font)
        covered += (box[2] - box[0]) * (box[3] - box[1])
    return np.asarray(image), covered / (width * height)


def _line(kind: str, rng: random.Random, font: ImageFont.FreeTypeFont, longest_px: float) -> str:
    text = "    " * rng.randrange(3) if kind == "code" else ""
    while True:
        words = rng.choices(_WORDS.split(), k=3)
        more = {"code": rng.choice(_CODE).format(*words), "credits": words[0].title()}.get(kind, words[0])
        if text.strip() and font.getlength(text + more) > longest_px:
            return text.rstrip()
        text += f"{more} "

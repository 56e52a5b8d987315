"""Random text, emblems, stickers and banners to lay over footage.

A sprite is (H, W, 2) float32: luma from 0 to 255, multiplied by alpha, and alpha from 0 to 1.
"""

import functools
from pathlib import Path
from random import Random

import cv2
import numpy as np
from numpy.typing import NDArray
from PIL import Image, ImageDraw, ImageFont

Sprite = NDArray[np.float32]

_DRAWN_PX = 40
_EMOJI_PX = 109  # the only size of Noto's bitmaps
_LATIN_FONTS = (
    *("DejaVu*", "Liberation*", "Roboto-*", "RobotoCondensed-*", "NotoSans-*", "NotoSerif-*"),
    *("ComicNeue-*", "LeagueSpartan*", "lobster*", "DancingScript*", "OpenSans-*", "BebasNeue-*", "KaushanScript*"),
    *("Lato-B*", "Inter-*Bold*", "Quicksand-*", "Humor-Sans*", "LeckerliOne-*", "Kristi*", "CabinSketch-*", "Play-*"),
)
_SCRIPTS = (  # fonts, and the range of letters
    *[("Noto*CJK-*", 0x4E00, 0x7FFF)] * 3,
    ("NotoSansCJK-*", 0x3041, 0x3093),
    ("NotoSansCJK-*", 0xAC00, 0xD7A3),
    ("NotoSans-*", 0x410, 0x44F),
    ("Noto*Arabic-*", 0x627, 0x63A),
    ("Noto*Devanagari-*", 0x915, 0x94C),
    ("Noto*Thai-*", 0xE01, 0xE2E),
    ("Noto*Hebrew-*", 0x5D0, 0x5EA),
    ("Noto*Bengali-*", 0x995, 0x9A8),
)
_ICONS = {"FontAwesome*": range(0xF000, 0xF1FF), "materialdesignicons*": range(0xF001, 0xF600)}
FONTS = {*_LATIN_FONTS, *(script[0] for script in _SCRIPTS), "NotoColorEmoji*", *_ICONS}
_BACKINGS = {"nothing": 38, "outline": 26, "shadow": 14, "plate": 14, "hollow": 4, "glow": 4}  # percent of the texts
_TEXTURED = 0.15  # fraction of the texts
_LETTERS = "eeeeeeetttttaaaaaoooooiiiinnnnsssshhhrrrrddlllccuummwffggyyppbvkjxqz"
_EMOJI = (*range(0x1F600, 0x1F650), *range(0x1F330, 0x1F393), *range(0x1F400, 0x1F4FD), *[0x2764, 0x1F525] * 8)


class Sprites:
    """Draws them with the fonts in a folder. Sizes are in pixels."""

    def __init__(self, fonts: Path, random: Random) -> None:
        self._random = random
        self._fonts = {pattern: sorted(fonts.rglob(f"{pattern}.[ot]t[fc]")) for pattern in FONTS}
        if missing := sorted(pattern for pattern, files in self._fonts.items() if not files):
            raise FileNotFoundError(f"{fonts} lacks the fonts {', '.join(missing)}; --help names their packages")

    def text(self, line_px: float, words: int, lines: int = 1, style: int | None = None) -> Sprite:
        """Draw text with a random fill and backing. Calls with the same `style` differ only in their words."""
        random = Random(self._random.random() if style is None else style)
        rows = [self._line(words, Random(seed)) for seed in [random.random()] * lines]
        width, centred = max(row.shape[1] for row in rows), random.random() < 0.7
        gaps = [(width - row.shape[1]) // 2 * centred for row in rows]
        rows = [np.pad(row, ((3, 3), (gap, width - gap - row.shape[1]))) for row, gap in zip(rows, gaps, strict=True)]
        ink = np.pad(np.concatenate(rows), ((3, 3), (6, 6)))
        light = random.choice([255, 255, 235, random.uniform(140, 255)])
        tone = random.choices([light, random.uniform(0, 255), random.uniform(0, 70)], [6, 1, 2])[0]
        opposite = random.uniform(0, 50) if tone > 110 else random.uniform(190, 255)
        behind = random.choices(list(_BACKINGS), list(_BACKINGS.values()))[0]
        if behind == "hollow":
            ink = cv2.morphologyEx(cv2.dilate(ink, np.ones((2, 2))), cv2.MORPH_GRADIENT, np.ones((2, 2)))
            under = np.zeros_like(ink)
        elif behind == "glow":
            under, opposite = cv2.GaussianBlur(ink, (0, 0), random.uniform(2, 4)), tone
        elif behind == "outline":
            under = cv2.dilate(ink, cv2.getStructuringElement(cv2.MORPH_ELLIPSE, [random.choice([3, 5, 7])] * 2))
        elif behind == "shadow":
            under = cv2.GaussianBlur(np.roll(ink, (2, 2), (0, 1)), (0, 0), random.uniform(0.5, 3))
        elif behind == "plate":
            ink = np.pad(ink, random.choice([0, 6, 14]))
            under = _rounded(ink.shape[0], ink.shape[1], random.choice([0, 8, 18])) * random.choice([1, 1, 0.7, 0.5])
        else:
            under = np.zeros_like(ink)
        letters = _filled(ink, tone)
        if random.random() < _TEXTURED:
            letters[..., 0] *= _texture(ink.shape[0], ink.shape[1], random)
        sprite = over(_filled(under, opposite), letters)
        return scaled(sprite, line_px / _DRAWN_PX, stretch=random.uniform(0.75, 1.15))

    def digits(self, line_px: float) -> Sprite:
        """A date, time or counter."""
        pattern = self._random.choice(["##:##:##", "20##-##-## ##:##:##", "##/##/## #:## PM", "#:##", "CAM ##", "###"])
        text = "".join(str(self._random.randrange(10)) if each == "#" else each for each in pattern)
        ink = np.pad(_ink(text, self._font(self._random.choice(_LATIN_FONTS[:4]), self._random)), 3)
        under = cv2.dilate(ink, np.ones((5, 5))) * self._random.choice([0, 1])
        return scaled(over(_filled(under, 0), _filled(ink, 250)), line_px / _DRAWN_PX)

    def emblem(self, height_px: float) -> Sprite:
        """A shape, an icon or letters, or several of them, often with a name beside or below."""
        random = self._random
        tone = random.choice([255, 255, random.uniform(0, 255)])
        if random.random() < 0.5:
            ink = self._icon()
        else:
            ink = _ink(self._word(random.randint(1, 4)).upper(), self._font(random.choice(_LATIN_FONTS), random))
        sprite = _filled(ink, tone)
        if random.random() < 0.6:
            margin = random.randint(4, 18)
            sprite = np.pad(sprite, ((margin, margin), (margin, margin), (0, 0)))
            shape = self._shape(*sprite.shape[:2])
            if random.random() < 0.3:  # cut out of the shape
                sprite = _filled(shape * (1 - sprite[..., 1]), tone)
            else:
                sprite = over(_filled(shape, (tone + random.uniform(70, 185)) % 255), sprite)
        elif random.random() < 0.2:
            sprite = self.sticker(48)
        if random.random() < 0.5:
            name = self.text(len(sprite) * random.uniform(0.3, 0.7), 1, random.choice([1, 1, 2]))
            sprite = _joined(sprite, name, axis=random.choice([0, 1, 1]))
        return scaled(sprite, height_px / len(sprite))

    def handle(self, height_px: float) -> Sprite:
        """A short-video platform's mark: a white icon, its name, and the user's name in small letters."""
        random = self._random
        icon = self._icon()
        name = _ink(self._word(random.randint(4, 8)).title(), self._font("Roboto-*", random))
        user = _ink("@" + self._word(random.randint(5, 14)), self._font("OpenSans-*", random))
        upper = _joined(scaled(_filled(icon, 255), 1.3), _filled(np.pad(name, 4), 255), axis=random.randrange(2))
        sprite = _joined(upper, scaled(_filled(user, 255), 0.6), axis=0)
        shadow = cv2.GaussianBlur(sprite[..., 1], (0, 0), 3) * random.choice([0, 0.4, 0.8])
        return scaled(over(_filled(shadow, 0), sprite), height_px / len(sprite))

    def sticker(self, height_px: float) -> Sprite:
        """An emoji, sometimes with a white rim."""
        drawn = _emoji(self._fonts["NotoColorEmoji*"][0], self._random.choice(_EMOJI))
        if self._random.random() < 0.3:
            drawn = over(_filled(cv2.dilate(drawn[..., 1], np.ones((9, 9))), 255), drawn)
        return scaled(drawn, height_px / len(drawn))

    def banner(self, width: int, height: int) -> Sprite:
        """A plate of one or two tones, with lines of text that cover only a part of it."""
        random = self._random
        tone = random.choice([random.uniform(0, 255), random.uniform(20, 100), 245])
        luma = np.tile(np.linspace(tone, tone + random.choice([0, random.uniform(-60, 60)]), width), (height, 1))
        if random.random() < 0.4:
            luma[: round(height * random.uniform(0.1, 0.7))] = random.uniform(0, 255)
        alpha = np.full((height, width), random.choice([1, 1, random.uniform(0.55, 0.9)]))
        sprite = np.dstack([luma.clip(0, 255) * alpha, alpha]).astype(np.float32)
        rows = random.choice([1, 1, 2])
        for row in range(rows):
            text = self.text(height / rows * random.uniform(0.2, 0.75), random.randint(2, 7))[: height // rows]
            top = row * height // rows + random.randint(0, height // rows - len(text))
            left = random.randint(0, width // 4)
            part = sprite[top : top + len(text), left : left + text.shape[1]]
            part[:] = over(part, text[:, : part.shape[1]])
        if random.random() < 0.4:
            emblem = self.emblem(height * 0.9)[:height, :width]
            part = sprite[: len(emblem), : emblem.shape[1]]
            part[:] = over(part, emblem)
        return sprite

    def strip(self, width: int, height: int) -> Sprite:
        """Draw a bar that is filled up to a point, with a margin that makes it as high as a cell of the mask."""
        random = self._random
        opacity = random.choice([1, random.uniform(0.4, 1)])
        sprite = _filled(np.full((height, width), opacity, np.float32), random.uniform(40, 230))
        done = sprite[:, : random.randrange(1, width)]
        done[:] = _filled(np.ones(done.shape[:2], np.float32), random.choice([255, random.uniform(40, 255)]))
        return np.pad(sprite, ((2, 2), (0, 0), (0, 0)))

    def caption_box(self, line_px: float, words: int) -> Sprite:
        """Draw some lines of text in an opaque box, which has the outline of an inset and is none."""
        random = self._random
        text = self.text(line_px, words, random.randint(2, 5))
        margin = round(line_px * random.uniform(0.3, 1.5))
        text = np.pad(text, ((margin, margin), (margin, margin), (0, 0)))
        is_light = text[..., 0].sum() > 128 * text[..., 1].sum()
        tone = random.uniform(0, 90) if is_light else random.uniform(200, 255)
        return over(_filled(_rounded(text.shape[0], text.shape[1], random.choice([0, 0, 6])), tone), text)

    def _icon(self) -> NDArray[np.float32]:
        fonts, codes = self._random.choice(list(_ICONS.items()))
        return _ink(chr(self._random.choice(codes)), self._font(fonts, self._random))

    def _line(self, words: int, style: Random) -> NDArray[np.float32]:
        lengths = [self._random.randint(2, 8) for _ in range(max(1, words - self._random.randrange(2)))]
        if style.random() < 0.3:
            fonts, first, last = style.choice(_SCRIPTS)
            text = " ".join("".join(chr(self._random.randint(first, last)) for _ in range(n // 2 + 1)) for n in lengths)
        else:
            fonts = style.choice(_LATIN_FONTS + _LATIN_FONTS[:5])
            case = style.choice([str.upper, str.title, str.capitalize, str.lower])
            text = case(" ".join(map(self._word, lengths)))
        ink = _ink(text, self._font(fonts, style))
        return cv2.dilate(ink, np.ones((3, 3))) if style.random() < 0.25 else ink  # a heavier weight

    def _word(self, length: int) -> str:
        return "".join(self._random.choices(_LETTERS, k=length))

    def _font(self, pattern: str, random: Random) -> ImageFont.FreeTypeFont:
        return _loaded(random.choice(self._fonts[pattern]), _DRAWN_PX)

    def _shape(self, height: int, width: int) -> NDArray[np.float32]:
        corners = self._random.choice([3, 4, 4, 6, 10, 32, 32, 32])
        angles = 2 * np.pi * (np.arange(corners) + 0.5) / corners
        radii = np.where(np.arange(corners) % 2, 0.6, 1) if corners == 10 else 1.42 if corners == 4 else 1
        points = (1 + np.stack([np.cos(angles), np.sin(angles)]) * radii).T * (width / 2, height / 2)
        shape = cv2.fillPoly(np.zeros((height, width), np.float32), [points.astype(np.int32)], 1)
        if self._random.random() < 0.25:  # only its outline
            shape -= cv2.erode(shape, np.ones((7, 7)), borderValue=0)
        return shape


def over(under: Sprite, above: Sprite) -> Sprite:
    """Two sprites of one size as one."""
    return above + under * (1 - above[..., 1:])


def scaled(sprite: Sprite, scale: float, stretch: float = 1) -> Sprite:
    """`stretch` scales the width further."""
    size = max(2, round(sprite.shape[1] * scale * stretch)), max(2, round(sprite.shape[0] * scale))
    return cv2.resize(sprite, size, interpolation=cv2.INTER_AREA if scale < 1 else cv2.INTER_LINEAR)


def turned(sprite: Sprite, degrees: float) -> Sprite:
    """Rotated, on a canvas that holds all of it."""
    height, width = sprite.shape[:2]
    warp = cv2.getRotationMatrix2D((width / 2, height / 2), degrees, 1)
    size = np.abs(warp[:, :2]) @ (width, height)
    warp[:, 2] += (size - (width, height)) / 2
    return cv2.warpAffine(sprite, warp, np.ceil(size).astype(int).tolist())


def _filled(alpha: NDArray[np.float32], tone: float) -> Sprite:
    return cv2.merge([alpha * np.float32(tone), alpha])


def _texture(height: int, width: int, random: Random) -> NDArray[np.float32]:
    """Return factors for the tone of letters: a gradient, words of different colours, or a pattern."""
    cells = random.choice([(3, 1), (1, 5), (height // 4 + 1, width // 4 + 1)])
    factors = np.random.default_rng(random.getrandbits(32)).uniform(0.35, 1, cells)
    return np.asarray(cv2.resize(factors, (width, height)), np.float32)


def _rounded(height: int, width: int, radius: int) -> NDArray[np.float32]:
    radius = min(radius, height // 2 - 1, width // 2 - 1)
    core = np.pad(np.ones((height - 2 * radius, width - 2 * radius), np.uint8), radius)
    return (cv2.distanceTransform(1 - core, cv2.DIST_L2, 3) <= radius).astype(np.float32)


def _joined(first: Sprite, second: Sprite, axis: int) -> Sprite:
    across = max(first.shape[1 - axis], second.shape[1 - axis])
    padded = []
    for sprite in (first, second):
        spare, padding = across - sprite.shape[1 - axis], [(0, 0)] * 3
        padding[1 - axis] = spare // 2, spare - spare // 2
        padded.append(np.pad(sprite, padding))
    return np.concatenate(padded, axis)


@functools.cache
def _loaded(file: Path, size: int) -> ImageFont.FreeTypeFont:
    return ImageFont.truetype(file, size)


def _ink(text: str, font: ImageFont.FreeTypeFont) -> NDArray[np.float32]:
    mask = font.getmask(text, "L")
    if min(mask.size) < 2:  # the font has no such letter
        return np.ones((_DRAWN_PX, _DRAWN_PX), np.float32)
    return (np.frombuffer(bytes(mask), np.uint8).reshape(mask.size[::-1]) / 255).astype(np.float32)


@functools.cache
def _emoji(file: Path, code: int) -> Sprite:
    image = Image.new("RGBA", (148, 140))
    ImageDraw.Draw(image).text((6, 6), chr(code), font=_loaded(file, _EMOJI_PX), embedded_color=True)
    luma, alpha = np.asarray(image.convert("LA"), np.float32).transpose(2, 0, 1)
    return np.dstack([luma * alpha / 255, alpha / 255])

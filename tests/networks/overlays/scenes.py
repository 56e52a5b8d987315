"""A few frames of a scene without composed overlays: a real shot, reframed and made harder."""

from dataclasses import dataclass, field, replace
from itertools import pairwise
from random import Random

import cv2
import numpy as np

from curation.scorers.overlays._network import KINDS
from curation.scorers.overlays._planes import SIZES, size_for
from curation.scorers.overlays.bars import Luma, Rect
from tests.networks.overlays.footage import FrameLabels, Shot
from tests.networks.overlays.sprites import Sprite, Sprites, turned

_MOST_FRAMES = 8
_STILL_LEVELS = 12  # a real shot whose largest local change is below this may be a still
_LEAST_CONTRAST = 120  # levels that a changed exposure must leave


@dataclass
class Scene:
    """Like a `Shot`, at one of the network's sizes. `kinds` lacks those that are not known."""

    frames: Luma
    others: Luma
    labels: dict[int, FrameLabels]
    kinds: dict[str, float] = field(default_factory=lambda: dict.fromkeys(KINDS, 0.0))

    @property
    def box(self) -> Rect:
        """The whole frame."""
        return Rect(0, 0, self.frames.shape[2], self.frames.shape[1])


def paste(frame: Luma, sprite: Sprite, left: int, top: int, opacity: float = 1) -> tuple[Rect, float]:
    """Blends a sprite in. Returns its box, and by how many levels it changed the pixels that it covers."""
    height, width = frame.shape
    box = Rect(left, top, left + sprite.shape[1], top + sprite.shape[0]).within(Rect(0, 0, width, height))
    if not box.area:
        return Rect(0, 0, 0, 0), 0.0
    luma, alpha = box.moved(-left, -top).of(sprite.transpose(2, 0, 1))
    change = opacity * (luma - alpha * box.of(frame))
    box.of(frame)[:] = (box.of(frame) + change + 0.5).clip(0, 255)
    return box, float(np.abs(change).sum() / (alpha.sum() + 1))


class Scenes:
    """Makes scenes at random."""

    def __init__(self, sprites: Sprites, random: Random) -> None:
        self._sprites, self._random = sprites, random

    def as_labelled(self, shot: Shot) -> Scene:
        """Barely changed, so that its overlays stay in their places."""
        scene = self._reframed(shot, shot.frames, size_for(*shot.frames.shape[:0:-1]), least=0.92, speed=0)
        if shot.kind:
            scene.kinds = {shot.kind: 1.0}
        else:
            _doubt_stillness(scene, shot.frames)
        return scene

    def varied(self, shot: Shot, size: tuple[int, int] | None = None) -> Scene:
        """Of a clean shot. Fixed cameras, line art and text in the scene are what looks most like an overlay."""
        random = self._random
        own = size_for(*shot.frames.shape[:0:-1])
        size = size or random.choice([own] * 6 + list(SIZES))
        frames = shot.frames.copy()
        if random.random() < 0.3:
            self._freeze(frames, next(iter(shot.labels)))
            shot = replace(shot, others=frames)
        if random.random() < 0.25:
            self._add_signs(frames)
        if random.random() < 0.08:
            self._add_panel(frames)
        speed = random.uniform(0, 1) ** 2 if random.random() < 0.3 else 0
        scene = self._reframed(shot, frames, size, least=random.choice([1, 0.8, 0.55]), speed=speed)
        if random.random() < 0.07:
            self._isolate(scene)
        if random.random() < 0.08:
            self._draw(scene)
        if random.random() < 0.15:  # upside down, so that the network cannot learn the few scenes by heart
            scene.frames, scene.others = scene.frames[:, ::-1].copy(), scene.others[:, ::-1].copy()
        _doubt_stillness(scene, frames)
        return scene

    def still(self, shot: Shot) -> Scene:
        """One frame, panned, zoomed, turned or flashed."""
        random = self._random
        number = random.choice(list(shot.labels))
        frames = np.repeat(shot.frames[number : number + 1], len(shot.frames), axis=0)
        shot = Shot(frames, shot.others, dict.fromkeys(shot.labels, shot.labels[number]), None, True)
        speed = random.choice([0, random.random(), random.random(), 2])
        scene = self._reframed(shot, frames, size_for(*frames.shape[:0:-1]), least=0.7, speed=speed)
        if random.random() < 0.4:
            for frame in scene.frames:
                white = random.choice([0, 0, random.uniform(0, 0.6)])
                frame[:] = cv2.convertScaleAbs(frame, alpha=random.uniform(0.7, 1) * (1 - white), beta=255 * white)
        scene.kinds["animated_still"] = 1
        return scene

    def card(self, shot: Shot) -> Scene:
        """The background of a title card: plain, a gradient or blurred beyond recognition."""
        random, size = self._random, size_for(*shot.frames.shape[:0:-1])
        tone = random.choice([0, 255, random.uniform(0, 255)])
        contrast = random.choice([0, 0, 0.3, 0.7])
        coarse = cv2.resize(shot.frames[0], (random.randint(1, 4), random.randint(2, 4)), interpolation=cv2.INTER_AREA)
        image = cv2.resize(cv2.convertScaleAbs(coarse, alpha=contrast, beta=tone * (1 - contrast)), size)
        frames = np.repeat(image[None], 4, axis=0)
        return Scene(frames, frames[:1].copy(), {k: FrameLabels([], []) for k in (1, 2)}, {"title_card": 1})

    def screen(self, shot: Shot) -> Scene:
        """Panels with lines of small text, icons and images, which may scroll."""
        random, scene = self._random, self.card(shot)
        page, (width, height) = scene.frames[0].copy(), scene.box[2:]
        page[:] = background = random.choice([250, 235, 30])
        for _ in range(random.randint(2, 5)):
            left, top = (random.choice([0, random.randrange(side * 3 // 4)]) for side in (width, height))
            panel = page[top : top + random.randint(16, height), left : left + random.randint(60, width)]
            panel[:] = np.clip(background + random.gauss(0, 30), 0, 255)
            if random.random() < 0.2:
                panel[: height // 2] = cv2.resize(shot.frames[0], panel[: height // 2].shape[::-1])
                continue
            size = random.uniform(5, 13)
            lines = [self._sprites.text(size, random.randint(1, 6)) for _ in range(2)] + [self._sprites.emblem(size)]
            for line in lines:
                line[..., 0] = np.where(line[..., 0] > 100, line[..., 1], 0) * (255 - background)
                line[..., 1] = line[..., 0] / (255 - background)
            for row in range(4, len(panel), round(size * random.uniform(1.4, 3))):
                paste(panel, random.choice(lines), random.choice([4, 4, 16, 40]), row)
        scroll = random.choice([0, 0, random.randint(5, 40)])
        frames = np.stack([np.roll(page, scroll * number, axis=0) for number in range(len(scene.frames))])
        labels = {number: FrameLabels([], [scene.box]) for number in scene.labels}
        return Scene(frames, frames[:1].copy(), labels, {"screen_recording": 1})

    def add_bars(self, scene: Scene) -> None:
        """Cover two opposite sides. Bars that were not found, or only in part, make no inset."""
        random = self._random
        is_sideways = random.random() < (0.75 if scene.box.width > scene.box.height else 0.1)
        fraction = random.uniform(0.02, 0.3)
        other_fraction = random.choice([fraction, fraction, random.uniform(0, fraction)])
        tone = random.choice([0, 0, 255, random.randrange(256)])
        for frames in (scene.frames, scene.others):
            lines = np.moveaxis(frames, 2 if is_sideways else 1, 0)
            lines[: round(fraction * len(lines))] = tone
            lines[round((1 - other_fraction) * len(lines)) :] = tone

    def _reframed(self, shot: Shot, frames: Luma, size: tuple[int, int], least: float, speed: float) -> Scene:
        """A window of at `least` this fraction of the largest one, which moves at `speed`, from 0 to about 1."""
        random = self._random
        whole = np.array(frames.shape[:0:-1], float)
        window = whole if size == size_for(*whole) else np.multiply(size, (whole / size).min())
        window = window * random.uniform(least, 1) * (1 - 0.12 * min(1, 3 * speed))
        centre = window / 2 + (whole - window) * (random.random(), random.random())
        centre += (whole / 2 - centre) * min(1, speed)
        drift = np.array([random.gauss(0, each) for each in (7, 4, 0.02, 0.3)]) * speed  # x, y, zoom, degrees
        shake = random.choice([0, 0.5])
        numbers = self._numbers(len(frames), list(shot.labels))
        warps = []
        for step in np.arange(len(numbers)) - len(numbers) / 2:
            x, y, zoom, degrees = drift * (step + shake * np.array([random.gauss(0, 1) for _ in drift]))
            warp = cv2.getRotationMatrix2D(tuple(centre), degrees, np.exp(zoom))
            warp[:, 2] += window / 2 - centre + (x, y)
            warps.append(warp * (size / window)[:, None])
        tones = 255 * np.linspace(0, 1, 256) ** np.exp(random.gauss(0, 0.2)) * random.uniform(0.75, 1.1)
        if random.random() < 0.25:  # lights in the dark, or a subject before a white wall
            tones = (tones - random.uniform(0, 255)) * random.uniform(1, 1.9) + random.uniform(100, 155)
            tones = tones if np.ptp(tones.clip(0, 255)[frames[0, ::16, ::16]]) > _LEAST_CONTRAST else np.arange(256.0)
        table = tones.clip(0, 255).astype(np.uint8)

        def shown(frame: Luma, warp: np.ndarray) -> Luma:
            return cv2.LUT(cv2.warpAffine(frame, warp, size, borderMode=cv2.BORDER_REFLECT), table)

        labels = {k: _warped(shot.labels[n], warps[k]) for k, n in enumerate(numbers) if n in shot.labels}
        some = random.sample(list(shot.others), min(len(shot.others), random.randint(2, 5)))
        others = np.stack([shown(frame, warps[k % len(warps)]) for k, frame in enumerate(some)])
        return Scene(np.stack([shown(frames[n], warp) for n, warp in zip(numbers, warps, strict=True)]), others, labels)

    def _numbers(self, count: int, labelled: list[int]) -> list[int]:
        """Of the labelled frames and some more."""
        more = self._random.sample(range(count), min(count, self._random.randint(2, _MOST_FRAMES - len(labelled) + 1)))
        return sorted({*labelled, *more})

    def _freeze(self, frames: Luma, number: int) -> None:
        """Everything but a soft ellipse stands still."""
        random, (height, width) = self._random, frames.shape[1:]
        centre, axes = ([random.randint(*span) for _ in "xy"] for span in ((10, 22), (4, 12)))
        moving = cv2.ellipse(np.zeros((32, 32), np.float32), centre, axes, 0, 0, 360, 1, -1)
        moving = cv2.resize(cv2.blur(moving, (3, 3)), (width, height))
        fixed = frames[number].copy()
        for frame in frames:
            frame[:] = cv2.blendLinear(frame, fixed, moving, 1 - moving)

    def _add_signs(self, frames: Luma) -> None:
        """Text and emblems in the scene: in perspective, in its light, and moving with it."""
        random, (height, width) = self._random, frames.shape[1:]
        shifts = _shifts(frames)
        is_fixed = np.abs(shifts).max() < 3  # then only a slant tells a sign from an overlay
        for _ in range(random.randint(1, 3)):
            size = random.uniform(8, 36)
            sign = random.choice([self._sprites.emblem(1.5 * size), self._sprites.text(size, 2, random.randint(1, 3))])
            corners = np.array([(0, 0), (1, 0), (1, 1), (0, 1)], np.float32) * np.array(sign.shape[1::-1], np.float32)
            inward = np.array([[random.uniform(0, 0.2) for _ in "xy"] for _ in corners], np.float32)
            slanted = corners + inward * (corners[2] - 2 * corners)
            sign = cv2.warpPerspective(sign, cv2.getPerspectiveTransform(corners, slanted), sign.shape[1::-1])
            sign = turned(sign, random.choice([-1, 1]) * random.uniform(4 if is_fixed else 0, 20))
            sign = cv2.GaussianBlur(sign, (0, 0), random.uniform(0.4, 1.1))
            left, top = random.randrange(width - 30), random.randrange(height - 20)
            light = frames[0, top : top + len(sign), left : left + sign.shape[1]].mean()
            contrast = random.uniform(0.3, 0.75)
            sign[..., 0] = contrast * sign[..., 0] + (1 - contrast) * 0.8 * light * sign[..., 1]
            sway = random.choice([0, 0, 3])  # on a shirt or in a hand
            own = np.cumsum([[random.gauss(0, sway) for _ in "xy"] for _ in frames], axis=0)
            for frame, (x, y) in zip(frames, (shifts + own).round().astype(int).tolist(), strict=True):
                paste(frame, sign, left + x, top + y)

    def _add_panel(self, frames: Luma) -> None:
        """A door, a window or a painting: unlike an inset, it is a little askew, and nothing moves in it."""
        random, (height, width) = self._random, frames.shape[1:]
        size = round(width * random.uniform(0.08, 0.4)), round(height * random.uniform(0.15, 0.9))
        inside = cv2.resize(frames[0, ::-1], size) * np.float32(random.choice([0.1, 0.3, 0.8])) + random.uniform(0, 50)
        framed = np.pad(inside, random.randint(1, 7), constant_values=random.uniform(0, 220))
        panel = turned(cv2.merge([framed, np.ones_like(framed)]), random.choice([-1, 1]) * random.uniform(0.4, 3))
        panel = cv2.GaussianBlur(panel, (0, 0), random.uniform(0.5, 1))
        left, top = random.choice([0, width - size[0], random.randrange(width)]), random.randrange(height // 3)
        for frame, (x, y) in zip(frames, _shifts(frames).round().astype(int).tolist(), strict=True):
            paste(frame, panel, left + x, top + y)

    def _isolate(self, scene: Scene) -> None:
        """As a product before a plain background, which is neither a title card nor an inset."""
        random = self._random
        lumps = np.array([[random.random() for _ in range(4)] for _ in range(4)], np.float32)
        height = cv2.resize(np.pad(lumps + 0.3, random.randint(1, 2)), scene.box[2:], interpolation=cv2.INTER_CUBIC)
        alpha = ((height - 0.5) * random.choice([4, 40])).clip(0, 1)
        plain = np.full_like(scene.frames[0], random.choice([0, 255, random.randrange(256)]))
        for frame in (*scene.frames, *scene.others):
            frame[:] = cv2.blendLinear(frame, plain, alpha, 1 - alpha)

    def _draw(self, scene: Scene) -> None:
        """As a cartoon: flat tones inside dark lines."""
        step, threshold = self._random.choice([24, 40, 64]), self._random.uniform(40, 110)
        for frame in (*scene.frames, *scene.others):
            smooth = cv2.medianBlur(frame, 5)
            lines = cv2.Canny(smooth, threshold, 2 * threshold)
            frame[:] = cv2.GaussianBlur(cv2.subtract(smooth // step * step + (255 % step), lines), (3, 3), 0.6)


def _shifts(frames: Luma) -> np.ndarray:
    """(N, 2) how far the scene has moved since the first frame."""
    small = [cv2.resize(frame, None, fx=0.25, fy=0.25).astype(np.float32) for frame in frames]
    return 4 * np.cumsum([cv2.phaseCorrelate(a, b)[0] for a, b in pairwise([small[0], *small])], axis=0)


def _doubt_stillness(scene: Scene, frames: Luma) -> None:
    if cv2.blur(cv2.absdiff(frames[0], frames[-1]), (21, 21)).max() < _STILL_LEVELS:
        del scene.kinds["animated_still"]


def _warped(labels: FrameLabels, warp: np.ndarray) -> FrameLabels:
    def moved(box: Rect) -> Rect:
        return Rect(*(np.reshape(box, (2, 2)) @ warp[:, :2].T + warp[:, 2]).round().astype(int).ravel().tolist())

    return FrameLabels(*([moved(box) for box in boxes] for boxes in (labels.overlays, labels.unknown)))

"""Training examples: scenes with overlays composed over them, compressed, as the network's planes and targets.

They have text in ten scripts, emblems, stickers, banners, progress bars and insets over clean shots. Signs, doors,
bars, line art and fixed cameras are the negatives.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._network import CELL_PX, KINDS
from curation.scorers.overlays._planes import Planes, most_different, shared_edges
from curation.scorers.overlays.bars import Luma, Rect
from tests.networks.overlays.footage import FrameLabels, Shot
from tests.networks.overlays.scenes import Scene, Scenes, paste
from tests.networks.overlays.sprites import Sprite, Sprites, scaled, turned

_VISIBLE_LEVELS = 9  # an overlay that changes its pixels by less teaches nothing
_MARGIN_PX = 4  # around a box: neither inside nor outside
_WITH_BARS = 0.06  # fraction of the scenes
_DRIFTING = 0.2  # fraction of the signatures
Placed = tuple[Sprite, float, float] | None
"""A sprite with its left and top."""


@dataclass(frozen=True)
class Example:
    """One frame. Targets are NaN where they are not known."""

    planes: Luma
    mask: NDArray[np.float32]
    kinds: NDArray[np.float32]
    uses: int = 0


class Composer:
    """An endless source of examples."""

    def __init__(self, shots: Sequence[Shot], fonts: Path, seed: int) -> None:
        self._random = Random(seed)
        self._sprites = Sprites(fonts, self._random)
        self._scenes = Scenes(self._sprites, self._random)
        self._clean = [shot for shot in shots if shot.is_clean]
        self._labelled = [shot for shot in shots if not shot.is_clean] or self._clean

    def examples(self) -> list[Example]:
        """The labelled frames of a new scene."""
        scene = self.scene()
        quality = self._random.choice([25, 45, 70, 90])
        softness = self._random.choice([0, 0, 0, self._random.uniform(0.5, 1.1)])
        for frame in scene.frames:
            frame[:] = _degraded(frame, softness, quality + self._random.randint(-5, 5))
        has_source = self._random.random() < 0.8
        source = np.concatenate([scene.frames[[0, -1]], scene.others])
        planes = Planes(scene.frames, shared_edges(most_different(source)) if has_source else None)
        kinds = np.array([scene.kinds.get(kind, np.nan) for kind in KINDS], np.float32)
        return [Example(planes.of_frame(k), _mask(labels, scene.box), kinds) for k, labels in scene.labels.items()]

    def scene(self) -> Scene:
        """With or without overlays."""
        random, shot = self._random, self._random.choice(self._clean)
        kind = random.choices(["labelled", "varied", "still", "card", "screen", "inset"], [28, 53, 2, 2, 2, 13])[0]
        if kind == "labelled":
            scene = self._scenes.as_labelled(random.choice(self._labelled))
        elif kind == "screen":
            return self._scenes.screen(shot)
        elif kind == "card":
            scene = self._scenes.card(shot)
            self._title(scene)
        else:
            scene = self._scenes.still(shot) if kind == "still" else self._scenes.varied(shot)
            if random.random() < 0.35:  # as in an edited video
                shots = random.choices(self._clean, k=random.randint(3, 6))
                scene.others = np.stack([cv2.resize(each.frames[0], scene.box[2:]) for each in shots])
            if random.random() < _WITH_BARS:
                self._scenes.add_bars(scene)
        if kind == "inset":
            self._inset(scene)
        adders = {self._logo: 32, self._subtitles: 18, self._title: 16, self._sticker: 10, self._banner: 20}
        adders |= {self._watermark: 12, self._stamp: 5, self._handle: 10, self._signature: 14}
        adders |= {self._written_text: 9, self._caption_box: 4, self._reply: 16, self._strip: 7}
        count = random.choice([0, 0, 0, 1] if kind == "labelled" else [0, 0, 1, 1, 2, 2, 3])
        for add in random.choices(list(adders), list(adders.values()), k=count):
            add(scene)
        return scene

    def _logo(self, scene: Scene) -> None:
        random = self._random
        if random.random() < 0.6:
            sprite = self._sprites.emblem(self._size(9, 60))
        else:
            sprite = self._sprites.text(self._size(6, 22), random.randint(1, 3), random.choice([1, 1, 2]))
        places = [self._near_border(scene, sprite) for _ in range(2)]
        jumps_at = random.randrange(len(scene.frames)) if random.random() < 0.08 else len(scene.frames)
        opacity = random.choice([1, 1, random.uniform(0.3, 0.9), random.uniform(0.25, 0.6)])
        self._lay(scene, lambda k: (sprite, *places[k >= jumps_at]), opacity, whole_video=random.random() < 0.8)

    def _signature(self, scene: Scene) -> None:
        """Add an editor's name, which is small, often faint, and anywhere in the frame. It may drift."""
        random = self._random
        sprite = self._sprites.text(self._size(6, 18), random.randint(1, 2))
        centred = self._centred(scene, sprite, random.uniform(0.5, 0.98))
        left, top = random.choice([centred, self._anywhere(scene, sprite), self._near_border(scene, sprite)])
        drifts = random.random() < _DRIFTING
        x, y = (drifts * random.gauss(0, spread) for spread in (25, 15))
        opacity = random.uniform(0.25, 0.9)
        self._lay(scene, lambda k: (sprite, left + x * k, top + y * k), opacity, whole_video=not drifts)

    def _reply(self, scene: Scene) -> None:
        """Add a subtitle of one short word, which is there for a moment."""
        random = self._random
        sprite = self._sprites.text(self._size(9, 24), 1)
        place = self._centred(scene, sprite, random.uniform(0.75, 0.97))
        first = random.choice(list(scene.labels))
        shown = range(first, first + random.choice([1, 1, 2]))
        self._lay(scene, lambda k: (sprite, *place) if k in shown else None)

    def _strip(self, scene: Scene) -> None:
        """Add a thin bar near the top or bottom, as players and stories show their progress."""
        random, (width, height) = self._random, scene.box[2:]
        length = random.choice([width, round(width * random.uniform(0.6, 0.97))])
        sprite = self._sprites.strip(length, round(self._size(2, 9)))
        gap = random.uniform(0.01, 0.12) * height
        top = gap if random.random() < 0.25 else height - len(sprite) - gap
        self._lay(scene, lambda _: (sprite, (width - length) // 2, top), whole_video=True)

    def _written_text(self, scene: Scene) -> None:
        """Add a line that appears from left to right, as if it were typed or written."""
        random = self._random
        sprite = self._sprites.text(self._size(12, 60), random.randint(1, 4))
        sprite = turned(sprite, random.choice([0, 0, random.gauss(0, 10)]))
        sprite = scaled(sprite, min(1, scene.box.width / sprite.shape[1]))
        place = self._centred(scene, sprite, random.uniform(0.1, 0.9))
        first = random.choice(list(scene.labels)) - random.randrange(3)
        step_px = max(len(sprite), sprite.shape[1] // random.randint(2, 4))
        self._lay(scene, lambda k: (sprite[:, : (k - first + 1) * step_px], *place) if k >= first else None)

    def _caption_box(self, scene: Scene) -> None:
        sprite = self._sprites.caption_box(self._size(9, 22), self._random.randint(2, 5))
        self._animate(scene, sprite, self._anywhere(scene, sprite))

    def _handle(self, scene: Scene) -> None:
        """It jumps between the left and the right edge."""
        random, (width, height) = self._random, scene.box[2:]
        sprite, gap = self._sprites.handle(self._size(22, 60)), random.uniform(2, 14)
        lefts = random.sample([gap, width - sprite.shape[1] - gap], 2)
        tops = [(height - len(sprite)) * random.choice([0.02, 0.98, random.random()]) for _ in lefts]
        jumps_at = random.randrange(3 * len(scene.frames))
        places = [(sprite, left, top) for left, top in zip(lefts, tops, strict=True)]
        self._lay(scene, lambda k: places[k >= jumps_at], random.uniform(0.6, 1), whole_video=random.random() < 0.3)

    def _stamp(self, scene: Scene) -> None:
        sprite = self._sprites.digits(self._size(8, 22))
        place = self._near_border(scene, sprite)
        self._lay(scene, lambda _: (sprite, *place), whole_video=True)

    def _watermark(self, scene: Scene) -> None:
        """A stock library's: large, translucent and central."""
        random = self._random
        size = self._size(22, 70)
        sprite = self._sprites.text(size, random.randint(1, 2)) if random.random() < 0.7 else self._sprites.emblem(size)
        sprite = turned(sprite, random.choice([0, 0, 0, 30]))
        place = self._centred(scene, sprite, random.choice([0.5, random.uniform(0.3, 0.8)]))
        self._lay(scene, lambda _: (sprite, *place), random.uniform(0.1, 0.45), whole_video=True)

    def _subtitles(self, scene: Scene) -> None:
        """Lines near the bottom, or a word at a time anywhere."""
        random = self._random
        by_word = random.random() < 0.35
        size = self._size(14, 42) if by_word else self._size(8, 24)
        words = 2 if by_word else max(2, round(scene.box.width / size / random.uniform(3.5, 8)))
        level = random.uniform(0.15, 0.9) if by_word or random.random() < 0.2 else random.uniform(0.78, 0.95)
        style, hold = random.getrandbits(32), 1 if by_word else random.randint(2, 5)
        count = min(3, len(scene.frames) // hold + 1)
        texts = [self._sprites.text(size, words, random.choice([1, 1, 2]), style) for _ in range(count)]
        shown = [(text, *self._centred(scene, text, level)) if random.random() < 0.85 else None for text in texts]
        self._lay(scene, lambda k: shown[k // hold % count])

    def _title(self, scene: Scene) -> None:
        random = self._random
        size = self._size(8, 120)
        words = max(1, round(scene.box.width / size / random.uniform(4, 10)))
        sprite = self._sprites.text(size, words, random.randint(1, 4 if size < 35 else 2))
        sprite = scaled(sprite, min(1, scene.box.width / sprite.shape[1]))
        place = self._centred(scene, sprite, random.uniform(0.1, 0.9))
        self._animate(scene, sprite, place if random.random() < 0.6 else self._anywhere(scene, sprite))

    def _sticker(self, scene: Scene) -> None:
        draw = self._random.choice([self._sprites.sticker, self._sprites.emblem])
        sprite = draw(self._size(14, 110))
        sprite = turned(sprite, self._random.choice([0, self._random.gauss(0, 15)]))
        self._animate(scene, sprite, self._anywhere(scene, sprite))

    def _banner(self, scene: Scene) -> None:
        random, (width, height) = self._random, scene.box[2:]
        length = random.choice([width, round(width * random.uniform(0.3, 0.95))])
        sprite = self._sprites.banner(length, round(random.uniform(18, 90)))
        left = random.choice([0, (width - length) // 2, random.randint(0, width - length)])
        gap = random.choice([0, random.uniform(0, 0.12) * height])
        top = gap if random.random() < 0.2 else height - len(sprite) - gap
        shown = self._times(scene)
        self._lay(scene, lambda k: (sprite, left, top) if k in shown else None, whole_video=random.random() < 0.3)

    def _inset(self, scene: Scene) -> None:
        """Another video in a window, or in a part of a split screen."""
        random, (width, height) = self._random, scene.box[2:]
        other = random.choice(self._clean).frames
        is_round = random.random() < 0.4
        if is_split := random.random() < 0.2:
            at = random.choice([0.5, 0.5, random.uniform(0.3, 0.7)])
            beside = random.random() < (0.85 if width > height else 0.1)
            size = (round(width * at), height) if beside else (width, round(height * at))
        elif is_round:
            size = (round(min(width, height) * random.uniform(0.22, 0.5)),) * 2
        else:
            size = round(width * random.uniform(0.13, 0.5)), round(height * random.uniform(0.2, 0.5))
        rim, tone = random.choice([0, 0, 1, 2, 4]), random.choice([0, 255, 200])
        windows = [np.pad(cv2.resize(frame, size), rim, constant_values=tone) for frame in other[: len(scene.frames)]]
        alpha = np.ones(windows[0].shape, np.float32)
        if is_round and not is_split:
            alpha = cv2.circle(0 * alpha, (len(alpha) // 2,) * 2, len(alpha) // 2, 1, cv2.FILLED)
        sprites = [np.dstack([window * alpha, alpha]) for window in windows]
        placed = random.choices([self._near_border, self._anywhere], [3, 1])[0]
        place = (-rim, -rim) if is_split else placed(scene, sprites[0])
        self._lay(scene, lambda k: (sprites[k % len(sprites)], *place), known=not is_split)
        scene.kinds["inset"] = 1

    def _animate(self, scene: Scene, sprite: Sprite, place: tuple[float, float]) -> None:
        """Fixed, sliding or growing, and perhaps only for a moment."""
        random, shown = self._random, self._times(scene)
        x, y, zoom = (random.gauss(0, spread) if random.random() < 0.13 else 0 for spread in (20, 10, 0.1))

        def at(number: int) -> Placed:
            step = number - len(scene.frames) // 2
            grown = scaled(sprite, np.exp(zoom * step)) if zoom else sprite
            left, top = np.add(place, np.subtract(sprite.shape[1::-1], grown.shape[1::-1]) / 2)
            return grown, left + x * step, top + y * step

        self._lay(scene, lambda k: at(k) if k in shown else None, random.choice([1, 1, 1, 0.75]))

    def _lay(
        self,
        scene: Scene,
        at: Callable[[int], Placed],
        opacity: float = 1,
        *,
        whole_video: bool = False,
        known: bool = True,
    ) -> None:
        """Pastes what `at` gives for each frame's number, and labels it."""
        for number, frame in enumerate(scene.frames):
            if placed := at(number):
                box, change = paste(frame, placed[0], round(placed[1]), round(placed[2]), opacity)
                if labels := scene.labels.get(number):
                    (labels.overlays if known and change > _VISIBLE_LEVELS else labels.unknown).append(box)
        if whole_video and (placed := at(0)):
            for frame in scene.others:
                paste(frame, placed[0], round(placed[1]), round(placed[2]), opacity)

    def _times(self, scene: Scene) -> range:
        """Numbers of the frames that show an overlay."""
        if self._random.random() < 0.6:
            return range(len(scene.frames))
        seen = self._random.choice(list(scene.labels))
        return range(seen - self._random.randrange(3), seen + self._random.randint(1, 3))

    def _size(self, smallest: float, largest: float) -> float:
        return float(smallest * (largest / smallest) ** self._random.random())

    def _near_border(self, scene: Scene, sprite: Sprite) -> tuple[float, float]:
        random, (width, height) = self._random, scene.box[2:]
        spare_x, spare_y = width - sprite.shape[1], height - sprite.shape[0]
        x, y = random.uniform(0, 0.08) * width, random.uniform(0, 0.1) * height
        left = random.choices([x, spare_x - x, spare_x / 2], [4, 5, 1])[0]
        return left, random.choices([y, spare_y - y, spare_y * random.random()], [5, 5, 1])[0]

    def _anywhere(self, scene: Scene, sprite: Sprite) -> tuple[float, float]:
        spare_x, spare_y = scene.box.width - sprite.shape[1], scene.box.height - sprite.shape[0]
        return spare_x * self._random.random(), spare_y * self._random.random()

    def _centred(self, scene: Scene, sprite: Sprite, level: float) -> tuple[float, float]:
        top = min(level * scene.box.height - len(sprite) / 2, scene.box.height - len(sprite))
        return (scene.box.width - sprite.shape[1]) / 2, top


def _degraded(frame: Luma, softness: float, quality: int) -> Luma:
    soft = cv2.GaussianBlur(frame, (0, 0), softness) if softness else frame
    jpeg = cv2.imencode(".jpg", soft, [cv2.IMWRITE_JPEG_QUALITY, quality])[1]
    return np.asarray(cv2.imdecode(jpeg, cv2.IMREAD_GRAYSCALE), np.uint8)


def _mask(labels: FrameLabels, frame: Rect) -> NDArray[np.float32]:
    """(H / CELL_PX, W / CELL_PX)"""
    inside, near = np.zeros((2, frame.height, frame.width), np.uint8)
    for box in (*labels.overlays, *labels.unknown):
        if (grown := box.grown(_MARGIN_PX, _MARGIN_PX).within(frame)).area:
            grown.of(near)[:] = 255
    for box in labels.overlays:
        if box.within(frame).area:
            box.within(frame).of(inside)[:] = 255
    cells = frame.width // CELL_PX, frame.height // CELL_PX
    inside, near = (cv2.resize(each, cells, interpolation=cv2.INTER_AREA) for each in (inside, near))
    return np.select([inside > 96, near > 96], [1, np.nan], 0).astype(np.float32)

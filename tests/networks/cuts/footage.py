"""Shots as somebody might have filmed them, made from real ones: framed anew, moved, lit, disturbed.

Pictures are held at twice a thumb's size (128x72 luma, 64x36 chroma), so that a crop of half of them is still a sharp
thumb. A shot comes out as three float32 arrays of thumb size: (N, 36, 64), (N, 18, 32), (N, 18, 32).
"""

from dataclasses import dataclass

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation.cuts.pairs import HEIGHT, WIDTH
from curation.video.raw_frames import eight_bits, stored_planes

Planes = tuple[np.ndarray, np.ndarray, np.ndarray]
_SIZES = ((HEIGHT, WIDTH), (HEIGHT // 2, WIDTH // 2), (HEIGHT // 2, WIDTH // 2))


def twice_a_thumb(frame: VideoFrame) -> np.ndarray:
    """(13824,) uint8: a frame's three planes at twice the size that thumbs have."""
    stored = stored_planes(frame)
    if stored is None:
        rgb = frame.to_ndarray(format="rgb24", width=2 * WIDTH, height=2 * HEIGHT, interpolation="AREA")
        y, u, v = cv2.split(cv2.cvtColor(rgb, cv2.COLOR_RGB2YUV))
        planes = [y, *(cv2.resize(plane, (WIDTH, HEIGHT), interpolation=cv2.INTER_AREA) for plane in (u, v))]
    else:
        (light, *colours), shift = stored
        light = cv2.resize(
            cv2.resize(light, (4 * WIDTH, 4 * HEIGHT)), (2 * WIDTH, 2 * HEIGHT), interpolation=cv2.INTER_AREA
        )
        planes = [eight_bits(plane, shift) for plane in (light, *(cv2.resize(c, (WIDTH, HEIGHT)) for c in colours))]
    return np.concatenate(planes, axis=None)


@dataclass(frozen=True)
class Source:
    """One real shot without a cut: pictures as `twice_a_thumb` gives them, and how many of them make a second."""

    film: str
    pictures: np.ndarray
    rate_fps: float


@dataclass
class _Take:
    """How the last shot ended: its source's frame, the window on it (size, x, y), and its exposure."""

    pictures: np.ndarray
    moment: int
    window: np.ndarray
    mirrored: bool
    gain: float = 1.0


class Footage:
    """Makes shots out of sources; those of one scene come from one film, and in one light.

    Attributes:
        every: one in so many frames is shown.
    """

    def __init__(self, sources: list[Source], rng: np.random.Generator) -> None:
        self.rng = rng
        self.every = 1
        by_film: dict[str, list[Source]] = {}
        for source in sources:
            by_film.setdefault(source.film, []).append(source)
        self._by_film = [by_film[film] for film in sorted(by_film)]
        self._take: _Take | None = None
        self.change_scene()

    def change_scene(self) -> None:
        """Draw another film and light by lot."""
        rng = self.rng
        self._scene = self._by_film[rng.integers(len(self._by_film))]
        self._gain, self._lift = rng.uniform(0.6, 1.25), rng.normal(0, 6)
        if rng.random() < 0.15:  # a dark scene
            self._gain *= rng.uniform(0.2, 0.6)
        self._cards = 0.9 if rng.random() < 0.08 else 0.05  # share of shots; opening and closing titles are all cards
        self._ground = rng.choice([16.0, 16.0, 16.0, 235.0, rng.uniform(16, 235)])
        self._colour, self._tint = rng.choice([1.0, 1.0, rng.uniform(0.3, 1.4)]), rng.normal(0, 3, 2)

    def shot(self, frames: int) -> Planes:
        """A shot of so many frames."""
        rng = self.rng
        if rng.random() < self._cards:
            self._take = None
            return self._card(frames)
        source = self._scene[rng.integers(len(self._scene))]
        speed = rng.choice([0.5, 1.0, 1.0, 1.0, 1.0, 1.5, 2.0, 3.0]) * max(1.0, source.rate_fps / 30) * self.every
        if rng.random() < 0.05:
            speed = 0.0  # a photograph
        shot = self._framed(source.pictures, self._moments(len(source.pictures), frames, speed), speed == 0)
        self._light(shot)
        if rng.random() < 0.18:
            self._lamp(shot)
        if rng.random() < 0.05:
            self._defocus(shot)
        if rng.random() < 0.18:
            self._passer_by(shot)
        if rng.random() < 0.1:
            self._close_person(shot)
        if rng.random() < 0.15:
            self._flashes(shot)
        return shot

    def after_jump(self, frames: int) -> Planes | None:
        """Return the last shot's continuation after a jump in time or zoom, or None if that was a card."""
        rng, take = self.rng, self._take
        if take is None:
            return None
        window, skipped = take.window.copy(), int(rng.integers(15, 90))
        if rng.random() < 0.6:
            zoom = rng.uniform(1.12, 1.7)
            window[0] = window[0] / zoom if window[0] > 0.75 else min(1.0, window[0] * zoom)
            skipped = int(rng.choice([1, skipped]))
        moments = _folded(take.moment + skipped + self.every * np.arange(frames), len(take.pictures))
        is_other_camera = rng.random() < 0.2  # it sees the same person from the other side
        shot = self._cropped(take.pictures, moments, np.tile(window, (frames, 1)), take.mirrored != is_other_camera)
        self._expose(shot, np.full(frames, take.gain))
        return shot

    def quote(self, pictures: np.ndarray) -> Planes:
        """Pictures of an edited film, cut as they are: part of each, in the scene's light."""
        shot = self._framed(pictures, np.arange(len(pictures)), False)
        self._light(shot)
        return shot

    def _moments(self, available: int, frames: int, speed: float) -> np.ndarray:
        """Which of the source's pictures are shown: forwards, back where it ends, now and then one held."""
        rng = self.rng
        at = rng.integers(available) + np.arange(frames) * speed
        if rng.random() < 0.08:  # every few frames one is repeated, or one is missing
            every = rng.integers(2, 8)
            at = at + (np.arange(frames) // every) * speed * rng.choice([-1.0, 1.0])
        if rng.random() < 0.05 and frames > 20:  # the recorder stalls and then catches up
            begin = rng.integers(frames - 15)
            stop = begin + rng.integers(2, 6)
            at[begin:stop] = at[begin]
        return _folded(at, available)

    def _framed(self, pictures: np.ndarray, moments: np.ndarray, still: bool) -> Planes:
        """A window of each picture that moves as a camera does."""
        rng, frames = self.rng, len(moments)
        size = np.full(frames, rng.choice([1.0, 1.0, 1.0, rng.uniform(0.5, 1.0), rng.uniform(0.3, 0.7)]))
        moves = rng.random()
        t = np.arange(frames) * self.every / 25.0
        if moves < 0.15 or still:  # zoom
            size = np.clip(size[0] * np.exp(rng.normal(0, 0.08 if still else 0.25) * t), 0.3, 1.0)
        x, y = (np.full(frames, rng.uniform(0, 1)) for _ in range(2))
        if 0.15 <= moves < 0.3:  # pan and tilt
            size = np.minimum(size, rng.uniform(0.5, 0.8))
            x, y = (v + rng.normal(0, 0.35) * t for v in (x, y))
        if 0.3 <= moves < 0.42:  # whip pans
            size = np.minimum(size, rng.uniform(0.5, 0.7))
            for _ in range(rng.integers(1, 4)):
                lasts, begins = rng.uniform(3, 14), rng.uniform(0, frames)
                x = x + rng.choice([-1, 1]) * rng.uniform(0.5, 1) / (
                    1 + np.exp(-6 * (np.arange(frames) - begins) / lasts)
                )
        if 0.42 <= moves < 0.58:  # a pan with a long lens, which ends on other content than it began with
            size = np.full(frames, rng.choice([rng.uniform(0.3, 0.5), rng.uniform(0.45, 0.55)]))
            eased = self._eased(frames)
            along, across = rng.integers(2) + eased, y + rng.choice([0, rng.normal(0, 0.3)]) * eased
            x, y = (along, across) if rng.random() < 0.7 else (across, along)
        if rng.random() < 0.2:  # held by hand
            size = np.minimum(size, 0.9)
            shake = np.cumsum(rng.normal(0, 1, (2, frames)), 1)
            shake -= cv2.blur(shake, (25, 1))
            x, y = x + shake[0] * (by := rng.uniform(0.01, 0.1)), y + shake[1] * by
        x, y = (1 - np.abs(1 - np.mod(v, 2)) for v in (x, y))  # turns back at the edge
        return self._cropped(pictures, moments, np.stack([size, x, y], axis=1), mirrored=rng.random() < 0.5)

    def _eased(self, frames: int) -> np.ndarray:
        """Return the progress of a move in each frame, from 0 to 1. Most moves lie inside the shot."""
        lasts = self.rng.uniform(10, 60)
        begins = self.rng.uniform(-5, max(5, frames - lasts))
        progress = np.clip((np.arange(frames) - begins) / lasts, 0, 1)
        return np.asarray((1 - np.cos(np.pi * progress)) / 2)

    def _cropped(self, pictures: np.ndarray, moments: np.ndarray, windows: np.ndarray, mirrored: bool) -> Planes:
        """Return a window (size, x, y) of each of these frames."""
        self._take = _Take(pictures, int(moments[-1]), windows[-1], mirrored)
        frames = len(moments)
        size, x, y = windows.T.tolist()
        out: Planes = tuple(np.empty((frames, *shape), np.float32) for shape in _SIZES)  # type: ignore[assignment]
        full = 4 * WIDTH * HEIGHT
        bounds = ((0, full), (full, full * 5 // 4), (full * 5 // 4, full * 3 // 2))
        for k, moment in enumerate(moments):
            for (first, last), (height, width), target in zip(bounds, _SIZES, out, strict=True):
                plane = pictures[moment, first:last].reshape(2 * height, 2 * width)
                step = 2 * size[k]
                left, top = (1 - size[k]) * 2 * width * x[k], (1 - size[k]) * 2 * height * y[k]
                matrix = np.array([[step, 0, left + step / 2 - 0.5], [0, step, top + step / 2 - 0.5]])
                framed = cv2.warpAffine(
                    plane, matrix, (width, height), flags=cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP,
                    borderMode=cv2.BORDER_REPLICATE,
                )  # fmt: skip
                target[k] = framed[:, ::-1] if mirrored else framed
        return out

    def _light(self, shot: Planes) -> None:
        """Exposure, contrast and colour, which may change while the camera runs."""
        rng, frames = self.rng, len(shot[0])
        gain = np.full(frames, self._gain * rng.uniform(0.9, 1.1))
        if rng.random() < 0.2:  # the camera adapts to the light, or somebody turns it on or off
            begins, lasts = rng.uniform(-10, frames), rng.choice([0.01, rng.uniform(1, 8), rng.uniform(8, 90)])
            gain *= np.exp(rng.normal(0, 0.6) * np.clip((np.arange(frames) - begins) / lasts, 0, 1))
        if rng.random() < 0.05:  # it flickers
            gain *= 1 + rng.uniform(0.02, 0.3) * np.sin(np.arange(frames) * rng.uniform(0.3, 3))
        self._expose(shot, gain)

    def _expose(self, shot: Planes, gain: np.ndarray) -> None:
        gain = gain.astype(np.float32)
        if self._take:
            self._take.gain = float(gain[-1])
        shot[0][:] = np.clip((shot[0] - 16) * gain[:, None, None] + 16 + self._lift, 0, 255)
        for plane, tint in zip(shot[1:], self._tint, strict=True):
            plane[:] = (plane - 128) * self._colour * np.minimum(gain, 1)[:, None, None] + 128 + tint

    def _lamp(self, shot: Planes) -> None:
        """A coloured lamp comes on or goes off, and lights a part of the scene."""
        rng, frames = self.rng, len(shot[0])
        since, lasts = np.arange(frames) - rng.uniform(0, frames), rng.choice([0.01, rng.lognormal(2, 1)])
        power = np.clip(since / lasts, 0, 1)
        if rng.random() < 0.3:  # it blinks
            power -= np.clip((since - rng.uniform(3, 30)) / lasts, 0, 1)
        reach = cv2.resize(rng.random(rng.integers(2, 6, 2)) ** 2, (WIDTH, HEIGHT), interpolation=cv2.INTER_CUBIC)
        reach += rng.choice([0, rng.uniform(0, 1)]) * (1 - reach)
        light = (power[:: rng.choice([-1, 1]), None, None] * reach).astype(np.float32)
        lit = (shot[0] - 16) * np.exp(rng.uniform(-1, 1.4) * light) + max(0.0, rng.uniform(-60, 90)) * light
        shot[0][:] = np.clip(lit + 16, 0, 245)
        for plane in shot[1:]:
            plane += rng.normal(0, 14) * light[:, ::2, ::2]

    def _defocus(self, shot: Planes) -> None:
        """The focus is lost and found again."""
        rng, frames = self.rng, len(shot[0])
        distance = (np.arange(frames) - rng.uniform(0, frames)) / rng.uniform(2, 25)
        for frame, sigma in zip(shot[0], rng.uniform(0.6, 3) * np.exp(-(distance**2)), strict=True):
            frame[:] = cv2.GaussianBlur(frame, (0, 0), max(sigma, 0.1))

    def _passer_by(self, shot: Planes) -> None:
        """Something near goes through the picture, and may fill it for a moment."""
        rng, frames = self.rng, len(shot[0])
        of_film = self._by_film[rng.integers(len(self._by_film))]
        texture = of_film[0].pictures[rng.integers(len(of_film[0].pictures))]
        full = 4 * WIDTH * HEIGHT
        planes = [texture[:full], texture[full : full * 5 // 4], texture[full * 5 // 4 :]]
        for _ in range(rng.integers(1, 4)):
            lasts, begins = rng.uniform(3, rng.choice([30, 100])), rng.uniform(-20, frames)
            wide, high = rng.uniform(0.15, 1.3), rng.uniform(0.4, 1.9)
            towards, middle, soft = rng.choice([-1, 1]), rng.uniform(0.2, 0.8), rng.uniform(0.02, 0.15)
            for k in range(max(0, int(begins)), min(frames, int(begins + lasts) + 1)):
                share = (k - begins) / lasts
                centre = (share if towards > 0 else 1 - share) * (1 + wide) - wide / 2
                for plane, target, (height, width) in zip(planes, shot, _SIZES, strict=True):
                    across = (np.arange(width) + 0.5) / width - centre
                    along = (np.arange(height) + 0.5) / height - middle
                    # It is round, because a straight edge that crosses the whole frame is a wipe.
                    far = np.sqrt((2 * across[None] / wide) ** 2 + (2 * along[:, None] / high) ** 2)
                    cover = np.clip((1 - far) / soft, 0, 1)
                    body = cv2.resize(plane.reshape(2 * height, 2 * width), (width, height)).astype(np.float32)
                    moved = np.roll(body, int(centre * width), axis=1)
                    target[k] += cover * (moved - target[k])

    def _close_person(self, shot: Planes) -> None:
        """A head and shoulders with moving content leave the view, enter it, or come up to the lens."""
        rng, frames = self.rng, len(shot[0])
        pictures = self._by_film[rng.integers(len(self._by_film))][0].pictures
        take, window = self._take, [rng.uniform(0.2, 0.5), rng.random(), rng.random()]
        body = self._cropped(pictures, self._moments(len(pictures), frames, 1), np.tile(window, (frames, 1)), False)
        self._take = take
        outline = np.zeros(_SIZES[0], np.float32)
        head, shoulders = int(rng.integers(5, 11)), int(rng.integers(13, 26))
        cv2.ellipse(outline, (WIDTH // 2, HEIGHT // 3), (head, round(1.3 * head)), 0, 0, 360, 1, -1)
        cv2.ellipse(outline, (WIDTH // 2, HEIGHT + 4), (shoulders, HEIGHT // 2 + 2), 0, 0, 360, 1, -1)
        outline = cv2.blur(outline, (2, 2))
        progress = self._eased(frames)[:: rng.choice([-1, 1])]
        shift = rng.choice([rng.normal(0, 0.2), -1.1, 1.1])  # of the width
        first_zoom, growth = rng.uniform(0.7, 1.8), rng.uniform(-0.3, 1.3)
        sway = cv2.blur(rng.normal(0, 0.06, (frames, 1)), (1, 9)).ravel()
        for k, done in enumerate(progress):
            matrix = cv2.getRotationMatrix2D((WIDTH / 2, HEIGHT / 2), 0, first_zoom * np.exp(growth * done))
            matrix[0, 2] += WIDTH * (shift * done + sway[k])
            cover = cv2.warpAffine(outline, matrix, (WIDTH, HEIGHT), borderMode=cv2.BORDER_REPLICATE)
            for plane, target, step in zip(body, shot, (1, 2, 2), strict=True):
                moved = cv2.warpAffine(
                    plane[k], matrix / (1, 1, step), plane.shape[:0:-1], borderMode=cv2.BORDER_REFLECT
                )
                target[k] += cover[::step, ::step] * (moved - target[k])

    def _flashes(self, shot: Planes) -> None:
        """Flashes of a photographer, a strobe or lightning: the picture comes back."""
        rng, frames = self.rng, len(shot[0])
        if rng.random() < 0.5:
            every, begins = int(rng.integers(2, 12)), int(rng.integers(frames))
            at = np.arange(begins, min(frames, begins + int(rng.integers(5, 60))), every)
        else:
            at = rng.integers(0, frames, rng.integers(1, 4))
        towards, strength = rng.choice([235.0, 235.0, 16.0]), rng.uniform(0.2, 1.0)
        for first in at:
            for k in range(int(first), min(frames, int(first) + int(rng.integers(1, 5)))):
                shot[0][k] += strength * (towards - shot[0][k]) * rng.uniform(0.5, 1)
                for plane in shot[1:]:
                    plane[k] += strength * (128 - plane[k])

    def _card(self, frames: int) -> Planes:
        """A title card or a logo, or nothing but the ground of the scene's cards."""
        rng = self.rng
        card = [np.full(_SIZES[0], self._ground, np.float32)] + [np.full(size, 128, np.float32) for size in _SIZES[1:]]
        shows = rng.random()
        if shows < 0.5:
            lettered(card[0], rng, lines=int(rng.integers(1, 7)))
        elif shows < 0.8:
            _logo(card, rng)
            if rng.random() < 0.6:
                lettered(card[0], rng, lines=1, lowest=0.65)
        shown: Planes = tuple(np.repeat(plane[None], frames, 0) for plane in card)  # type: ignore[assignment]
        return shown


def _folded(at: np.ndarray, available: int) -> np.ndarray:
    """Return frame numbers that turn back at the ends of a source."""
    period = max(1, 2 * (available - 1))
    folded = np.mod(np.floor(at).astype(int), period)
    return np.asarray(np.minimum(folded, period - folded))


def _logo(card: list[np.ndarray], rng: np.random.Generator) -> None:
    """Draws a shape of one colour or a few in the middle of a card."""
    height, width = int(rng.integers(5, 26)), int(rng.integers(8, 40))
    top, left = (_SIZES[0][0] - height) // 2 + int(rng.integers(-3, 4)), (_SIZES[0][1] - width) // 2
    shape = cv2.resize(rng.random((4, 5)).astype(np.float32), (width, height), interpolation=cv2.INTER_CUBIC) > 0.45
    shades = rng.uniform(16, 235, 2)
    drawn = np.where(np.arange(width) < rng.integers(width), *shades)
    top = max(0, top)
    place = card[0][top : top + height, left : left + width]
    place[shape] = np.broadcast_to(drawn, shape.shape)[shape]
    for plane in card[1:]:
        part = plane[top // 2 : top // 2 + height // 2, left // 2 : left // 2 + width // 2]
        part[shape[::2, ::2][: part.shape[0], : part.shape[1]]] = rng.uniform(70, 190)


def lettered(luma: np.ndarray, rng: np.random.Generator, lines: int, lowest: float = 0.1) -> None:
    """Draws what is left of lines of text at thumb size: rows of uneven brightness."""
    height, width = luma.shape[-2:]
    colour = rng.choice([235.0, 235.0, 16.0, rng.uniform(16, 235)])
    tall = int(rng.integers(1, 4))
    top = int(rng.uniform(lowest, 0.9) * height)
    for line in range(lines):
        y = top + line * (tall + 1)
        half = int(rng.uniform(0.1, 0.45) * width)
        if y + tall >= height:
            break
        letters = rng.uniform(0.1, 0.9, (tall, 2 * half)) * (rng.random(2 * half) > 0.15)
        place = luma[..., y : y + tall, width // 2 - half : width // 2 + half]
        place += letters * (colour - place)

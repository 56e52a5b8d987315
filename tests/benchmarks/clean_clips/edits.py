"""What people do to a shot, as FFmpeg filters on 3 s of 640x360 pixels, and what `clean` should make of each result."""

import subprocess
from pathlib import Path
from typing import Any, NamedTuple

import av
import numpy as np

from curation.clips.delivery import MAX_LOSS, Delivery, plan_delivery

WIDTH, HEIGHT, FPS, SECONDS = 640, 360, 25, 3.0
HARMLESS, MARK, STILL = GROUPS = "harmless", "mark", "still"

_WHOLE_AREA, _WHOLE_TIME = 0.97, 0.85
_SHOWN_PX, _SHOWN_S = 3, 0.1  # less of a mark is the error of its box
_VISIBLE_LEVELS, _VISIBLE_PIXELS = 12, 0.1  # at least this fraction of a mark's box must change by so much


class Edit(NamedTuple):
    """A filter graph. A mark has its box as left, top, right and bottom, and the seconds in which it is there."""

    group: str
    graph: str
    box: tuple[int, int, int, int] = (0, 0, WIDTH, HEIGHT)
    span_s: tuple[float, float] = (0, SECONDS)


def _text(words: str, x: object, y: object, size: int, style: str = "borderw=2", color: str = "white") -> str:
    return f"drawtext=font=DejaVu Sans:text='{words}':x={x}:y={y}:fontsize={size}:fontcolor={color}:{style}"


def _between(start_s: float, end_s: float) -> str:
    return f"enable='between(t,{start_s},{end_s})'"


def _word_by_word(sentence: str) -> str:
    filters = []
    for number, word in enumerate(sentence.split()):
        filters.append(_text(word, "(w-tw)/2", 190, 34, f"{_BOLD}:borderw=3:{_between(number / 2, number / 2 + 0.49)}"))
    return ",".join(filters)


def _tiled(word: str) -> str:
    places = ((x, y) for x in (60, 280, 500) for y in (50, 170, 290))
    return ",".join(_text(word, x, y, 18, _BARE, "white@0.3") for x, y in places)


_BOLD, _BARE, _SHADOW = r"font='DejaVu Sans\:bold'", "borderw=0", "shadowx=1:shadowy=1"
_NEWS = _text("HARBOUR REOPENS AFTER THE STORM AS FERRIES RESUME THEIR SERVICE", "300-90*t", 330, 22, _BARE)
_TICKER = f"drawbox=0:320:640:40:navy:fill,{_NEWS}"
_NAME = _text("Lighthouse keeper", 40, 290, 18, _between(2.1, 3))
_LOWER_THIRD = f"drawbox=30:280:250:36:navy:fill:{_between(2.1, 3)},{_NAME}"
_BRIEF = _text("Yes.", 295, 318, 20, f"borderw=2:{_between(2.1, 2.9)}")
_MOVING = _text("@hill.runner", "160+80*t", "108+35*t", 16, _SHADOW, "white@0.8")
_SCORE = _text("RIV 2 - 1 OAK", 28, 22, 16, _BOLD)
_FILL = "split[a][b];[a]scale=960:540,crop=640:360,gblur=sigma=18[c];[b]crop=204:360[d];[c][d]overlay=218:0"
_INSET = "split[a][b];[b]reverse,vflip,negate,scale=160:90[c];[a][c]overlay=464:16"
_DISC = "format=yuva420p,geq=lum='p(X,Y)':a='255*lt(hypot(X-50,Y-50),50)'"
_ROUND_INSET = f"split[a][b];[b]reverse,vflip,negate,scale=100:100,{_DISC}[c];[a][c]overlay=20:240"
_FAINT = _text("stockfootage", "(w-tw)/2", 150, 60, _BOLD, "white@0.15")
_HEADLINE = _text("MORNING REPORT", 30, 322, 24, _BARE)
_FRAME = f"scale=520:292[a];mandelbrot=s=640x360:r={FPS},trim=end_frame=1,loop=-1:1[b];[b][a]overlay=60:34:shortest=1"
_FROZEN = f"trim=end_frame=1,loop=-1:1,setpts=N/{FPS}/TB"
_ZOOM = f"scale=1920:1080,zoompan=z='1+0.002*in':d=1:x='(iw-iw/zoom)/2':y='(ih-ih/zoom)/2':s=640x360:fps={FPS}"
_WEAK = "scale=320:240,eq=contrast=0.15:saturation=0.15,noise=c0s=100:c0f=t,scale=640:360,setsar=1"
_SNOW = "scale={},geq=lum='16+219*random(1)':cb=128:cr=128,scale=640:360,setsar=1"

EDITS = {
    "plain": Edit(HARMLESS, "null"),
    "mirrored, gray": Edit(HARMLESS, "hflip,hue=s=0"),
    "dusk": Edit(HARMLESS, "eq=gamma=0.6"),
    "bright": Edit(HARMLESS, "eq=gamma=1.5"),
    "grain": Edit(HARMLESS, "noise=c0s=12:c0f=t"),
    "vignette": Edit(HARMLESS, "vignette"),
    "changing light": Edit(HARMLESS, "eq=brightness='0.04*sin(t)':eval=frame"),
    "portrait": Edit(HARMLESS, "crop=270:360"),
    "small": Edit(HARMLESS, "scale=426:240,setsar=1"),
    "subtitle": Edit(MARK, _text("We can be home before the rain", 160, 318, 20), (160, 318, 470, 338)),
    "large subtitle": Edit(MARK, _text("Wait for me", 200, 280, 40, color="yellow"), (200, 280, 430, 312)),
    "Arabic subtitle": Edit(MARK, _text("سنعود إلى البيت قبل المطر", 200, 316, 22), (205, 318, 420, 338)),
    "brief subtitle": Edit(MARK, _BRIEF, (295, 318, 335, 334), (2.1, 2.9)),
    "word by word": Edit(MARK, _word_by_word("THIS TRICK WILL SAVE YOUR WEEK"), (290, 190, 350, 216)),
    "lower third": Edit(MARK, _LOWER_THIRD, (30, 280, 280, 316), (2.1, 3)),
    "corner name": Edit(MARK, _text("ТВ7", 560, 16, 20, _BOLD), (560, 16, 604, 32)),
    "faint corner name": Edit(MARK, _text("TV7", 560, 16, 20, _BOLD, "white@0.45"), (560, 16, 604, 32)),
    "small handle": Edit(MARK, _text("@hill.runner", 12, 170, 11, _SHADOW, "white@0.8"), (12, 170, 76, 180)),
    "moving handle": Edit(MARK, _MOVING, (280, 160, 372, 174), (1.4, 1.6)),
    "central watermark": Edit(MARK, _text("PREVIEW", "(w-tw)/2", 160, 44, _BOLD, "white@0.35"), (215, 160, 425, 194)),
    "tiled watermark": Edit(MARK, _tiled("sample"), (280, 170, 344, 186)),
    "clock": Edit(MARK, _text(r"2026-05-17 %{pts\:hms}", 10, 10, 14, "borderw=1"), (10, 10, 190, 22)),
    "score bar": Edit(MARK, f"drawbox=20:16:150:26:black@0.7:fill,{_SCORE}", (20, 16, 170, 42)),
    "ticker": Edit(MARK, _TICKER, (0, 320, 640, 360)),
    "progress bar": Edit(MARK, "drawbox=0:340:640:5:gray:fill,drawbox=0:340:260:5:red:fill", (0, 340, 640, 345)),
    "white border": Edit(MARK, "scale=600:320,setsar=1,pad=640:360:20:20:white", (0, 0, 640, 18)),
    "decorated frame": Edit(MARK, _FRAME, (0, 0, 640, 32)),
    "blurred fill": Edit(MARK, _FILL, (0, 0, 205, 360)),
    "inset": Edit(MARK, _INSET, (464, 16, 624, 106)),
    "round inset": Edit(MARK, _ROUND_INSET, (36, 256, 104, 324)),
    "tall banner": Edit(MARK, f"drawbox=0:270:640:90:navy:fill,{_HEADLINE}", (0, 270, 640, 360)),
    "faint watermark": Edit(MARK, _FAINT, (110, 155, 530, 200)),
    "still": Edit(STILL, _FROZEN),
    "still, grain": Edit(STILL, f"{_FROZEN},noise=c0s=12:c0f=t"),
    "still, heavy noise": Edit(STILL, f"{_FROZEN},noise=c0s=30:c0f=t"),
    "still, zoom": Edit(STILL, f"{_FROZEN},{_ZOOM}"),
    "still, ticker": Edit(STILL, f"{_FROZEN},{_TICKER}"),
    "still, zoom and ticker": Edit(STILL, f"{_FROZEN},{_ZOOM},{_TICKER}"),
    "still, changing light": Edit(STILL, f"{_FROZEN},eq=brightness='0.04*sin(2*t)':eval=frame"),
    "still, changing contrast": Edit(STILL, f"{_FROZEN},eq=gamma='1+0.1*t':contrast='1-0.06*t':eval=frame"),
    "snow": Edit(STILL, _SNOW.format("200:200")),
    "snow over a weak image": Edit(STILL, f"{_FROZEN},{_WEAK}"),
}


def write_shot(video: Path, start_s: float, target: Path) -> None:
    """Write the frames that the edits start from, as a `.nut` file."""
    fitted = f"fps={FPS},scale={WIDTH}:{HEIGHT}:force_original_aspect_ratio=increase,crop={WIDTH}:{HEIGHT},setsar=1"
    start = f"setpts=PTS-STARTPTS,trim=start={start_s},setpts=PTS-STARTPTS"  # labels count from the first video frame
    _ffmpeg(["-i", video, "-vf", f"{start},{fitted}", "-c:v", "rawvideo"], target)


def write_edit(shot: Path, edit: Edit, target: Path) -> None:
    """Write the edited shot as an MP4 file."""
    _ffmpeg(["-i", shot, "-filter_complex", edit.graph, "-preset", "superfast", "-crf", "22", "-threads", "1"], target)


def is_visible(shot: Path, edited: Path, edit: Edit) -> bool:
    """Return whether a mark changes the image enough to be seen, in the middle of its time."""
    left, top, right, bottom = edit.box
    number = round(FPS * sum(edit.span_s) / 2)
    before, after = (_gray_frame(path, number)[top:bottom, left:right] for path in (shot, edited))
    return bool(np.mean(np.abs(after - before) > _VISIBLE_LEVELS) > _VISIBLE_PIXELS)


def mistake(edit: Edit, clips: list[dict[str, Any]]) -> str | None:
    """Return what `clean` did wrong with an edited shot. Each of its clips has the `reasons` that drop it."""
    kept = [clip for clip in clips if not clip["reasons"]]
    if edit.group == STILL:
        return "kept" if kept else None
    if edit.group == MARK:
        return "delivered" if any(_shows(edit, clip) for clip in kept) else None
    if not kept:
        reasons = sorted({reason for clip in clips for reason in clip["reasons"]})
        return f"dropped for {', '.join(reasons)}" if reasons else "cut into pieces"
    delivery = plan_delivery(kept[0], MAX_LOSS)
    if delivery.box.width * delivery.box.height < _WHOLE_AREA * delivery.stored.width * delivery.stored.height:
        return "cropped"
    start_s, end_s = delivered_s(kept[0], delivery)
    return "trimmed" if end_s - start_s < _WHOLE_TIME * SECONDS else None


def _shows(edit: Edit, clip: dict[str, Any]) -> bool:
    delivery = plan_delivery(clip, MAX_LOSS)
    (start_s, end_s), crop = delivered_s(clip, delivery), delivery.box
    left, top, right, bottom = edit.box
    across = min(crop.left + crop.width, right) - max(crop.left, left)
    down = min(crop.top + crop.height, bottom) - max(crop.top, top)
    during_s = min(end_s, edit.span_s[1]) - max(start_s, edit.span_s[0])
    return min(across, down) > _SHOWN_PX and during_s > _SHOWN_S


def delivered_s(clip: dict[str, Any], delivery: Delivery) -> tuple[float, float]:
    """Return when the delivered part of a clip starts and ends in its video."""
    if delivery.trim:
        return clip["start_s"] + delivery.trim.start_s, clip["start_s"] + delivery.trim.end_s
    return clip["start_s"], clip["start_s"] + clip["duration_s"]


def _gray_frame(path: Path, number: int) -> np.ndarray:
    with av.open(path) as container:
        frame = next(each for at, each in enumerate(container.decode(video=0)) if at == number)
        return frame.to_ndarray(format="gray").astype(np.int16)


def _ffmpeg(arguments: list[Any], target: Path) -> None:
    command = ["ffmpeg", "-nostdin", "-v", "error", "-y", "-threads", "1", "-filter_complex_threads", "1", *arguments]
    subprocess.run([*command, "-t", str(SECONDS), "-an", "-pix_fmt", "yuv420p", target], check=True)

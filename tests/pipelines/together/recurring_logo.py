"""Videos of different scenes with the same logo, which in one of them is too faint for the search."""

import subprocess

import cv2
import numpy as np

import clipmill
from tests.media.packaged import rgb
from tests.pipelines.job.in_process import in_process

LOGO = (16, 246, 100, 272)
FAINT = 0.08
_SIZE, _FRAMES = (512, 288), 54
# By name: the film, its first frame, and the logo's opacity.
VIDEOS = {
    "a": ("bikes.mp4", 76, 1.0),
    "b": ("bikes.mp4", 187, 1.0),
    "c": ("bigbuckbunny.mp4", 0, 1.0),
    "faint": ("carphone_pristine.mp4", 60, FAINT),
    "plain": ("bigbuckbunny.mp4", 70, 0.0),
}


def write_video(path, film, first, opacity):
    logo = cv2.putText(np.zeros(_SIZE[::-1], np.uint8), "KANAL 7", (16, 268), 0, 0.62, 255, 2, cv2.LINE_AA)
    alpha = (opacity * logo / 255)[..., None]
    frames = np.stack([cv2.resize(rgb(film, number), _SIZE) for number in range(first, first + _FRAMES)])
    frames = (frames * (1 - alpha) + 255 * alpha).round().astype(np.uint8)
    command = (
        "ffmpeg -v error -f rawvideo -pix_fmt rgb24 -s 512x288 -r 24 -i - -pix_fmt yuv420p -preset veryfast -crf 18"
    )
    subprocess.run([*command.split(), "-threads", "1", path], input=frames.tobytes(), check=True)


def curate(videos, out, **options):
    with in_process():
        clipmill.curate(videos, out, preset="clean", progress=False, **options)
    return out


def logo_videos(folder):
    folder.mkdir()
    for name, about in VIDEOS.items():
        write_video(folder / f"{name}.mp4", *about)
    return folder

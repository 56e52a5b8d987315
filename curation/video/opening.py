"""Opens a local video file: which kinds are allowed, how far libav looks into them, and which stream is the video."""

import io
import os
from fractions import Fraction
from functools import lru_cache
from pathlib import Path

import av
from av.video.stream import VideoStream
from PIL import ImageSequence

from curation.errors import CannotDecode, writing_scratch
from curation.fetch.signature import is_animated_webp
from curation.images import ExtremeImage, open_image
from curation.plural import plural
from curation.scratch import ScratchFolder
from curation.video._format import DECODER_LIMIT

_FORMATS = (
    "mov mp4 matroska webm avi flv live_flv asf mpeg mpegts mpegvideo ogg mxf gxf nut dv wtv rm swf nsv nuv pva lxf "
    "mtv dhav ty r3d cine vivo kux moflex bink smk flic roq gif apng yuv4mpegpipe ivf obu av1 h261 h263 h264 hevc vvc "
    "evc m4v vc1 vc1test dirac dnxhd cavsvideo avs2 avs3 mjpeg mpjpeg apv "
    "mp3 wav w64 flac aac ac3 eac3 dts truehd aiff au amr caf ape"
).replace(" ", ",")
"""Kinds of files that are opened, by libav's names: those that hold all that they show. A playlist (hls, concat, dash)
names other files, which no input policy has seen."""
_RAW_FORMATS = ("h264", "hevc")
_HEADER_ONLY = {"skip_frame": "all", "analyzeduration": "1"}
_PLAYLISTS = (b"#EXTM3U", b"ffconcat version", b"<MPD", b"<CompositionPlaylist")  # near a playlist's beginning
_LFS_POINTER = b"version https://git-lfs"
_FLV_MAGIC = b"FLV"
_MOST_BUFFERED_BYTES = 256 << 20
_WHOLE_DURATION_US = 10**15


def open_video(
    path: str | Path, *, known: bool = False, index: int | None = None, probe_bytes: int = 0
) -> tuple[av.container.InputContainer, VideoStream]:
    """Open a local film and its video stream; of several the one that ffplay shows, and never a cover picture.

    Args:
        index: of the stream, where it was chosen before: `VideoInfo.stream`.
        known: nothing but the header is read, which must list the streams (mp4). Else libav decodes a frame to learn
            the pixel format, which takes as long as all the rest.
        probe_bytes: look so far for streams that start late: `AudioInfo.probe_bytes`.

    Raises:
        CannotDecode: missing, unreadable, empty, a playlist, not a film, or without a video stream.
    """
    file = Path(path)
    try:
        if file.stat().st_size == 0:
            raise CannotDecode("zero_bytes", f"{path}: the file is empty")
        with file.open("rb") as opened:
            head = opened.read(1024)
        options = {"format_whitelist": _FORMATS} | (_HEADER_ONLY if known else DECODER_LIMIT)
        absolute = os.path.abspath(path)  # else libav takes what is before a colon for a protocol
        options |= _deep_probing(head, probe_bytes) if probe_bytes else {}
        container = av.open(as_video(absolute) if is_animated_webp(head) else absolute, "r", options=options)
        if container.format.name in _RAW_FORMATS:
            container.close()
            container = av.open(_in_container(absolute), "r", options=options)
    except FileNotFoundError as error:
        raise CannotDecode("missing", f"{path}: no such file") from error
    except PermissionError as error:
        raise CannotDecode("unreadable", f"{path}: permission denied") from error
    except IsADirectoryError as error:
        raise CannotDecode("not_a_file", f"{path}: is a folder") from error
    except ExtremeImage as error:
        raise CannotDecode("frame_too_large", f"{path}: {error}") from error
    except (av.error.FFmpegError, OSError, EOFError) as error:
        if head.startswith(_LFS_POINTER):
            raise CannotDecode(
                "not_a_video", f"{path}: a Git LFS pointer; get the video with `git lfs pull`"
            ) from error
        if any(mark in head for mark in _PLAYLISTS):
            raise CannotDecode("playlist", f"{path}: a list of other files; name these instead") from error
        raise CannotDecode(
            "not_a_video", f"{path}: not readable as a video ({getattr(error, 'strerror', None) or error})"
        ) from error
    films = film_streams(container)
    if index is not None:
        films = [stream for stream in films if stream.index == index]
    if films:
        best = container.streams.best("video") if len(films) > 1 else None
        return container, next((stream for stream in films if stream is best), films[0])
    container.close()
    raise CannotDecode("no_video_stream", f"{path}: has no video stream")


def film_streams(container: av.container.InputContainer) -> list[VideoStream]:
    """The video streams that are not cover pictures."""
    return [each for each in container.streams.video if not each.disposition & av.stream.Disposition.attached_pic]


def _deep_probing(head: bytes, probe_bytes: int) -> dict[str, str]:
    """The options with which libav looks for streams in so many bytes. `head` is the file's beginning."""
    options = {"analyzeduration": str(_WHOLE_DURATION_US), "scan_all_pmts": "1"}
    if head.startswith(_FLV_MAGIC):  # what libav has read stays in memory until it is asked for
        return options | {"probesize": str(min(probe_bytes, _MOST_BUFFERED_BYTES))}
    return options | {"probesize": str(probe_bytes), "fflags": "+genpts+nobuffer"}  # MPEG streams are rewound anyway


# ----------------------------------------------------------------------------------------------------------------------
# Animated WebP, which libav cannot read, as a video that it can.

_MOST_PIXELS = 10**9  # of all frames, which are held in memory: 480 frames of 1080p
_TICK_S = Fraction(1, 1000)
_IGNORED_MS, _USUAL_MS = 10, 100  # browsers show a frame that states no more than the first for the second


def as_video(path: str) -> io.BytesIO:
    """Return the animation's frames, without loss, as PNGs in a NUT container. Raises CannotDecode, OSError."""
    there = os.stat(path)
    return io.BytesIO(_converted(path, there.st_size, there.st_mtime_ns))


@lru_cache(maxsize=1)  # a video is opened once for each pass
def _converted(path: str, *version: int) -> bytes:
    video = io.BytesIO()
    with open_image(path, ["WEBP"], may_be_thin=True) as image, av.open(video, "w", format="nut") as out:
        frames = getattr(image, "n_frames", 1)
        if frames * image.width * image.height > _MOST_PIXELS:
            size = f"{plural(frames, 'frame')} of {image.width}x{image.height}"
            raise CannotDecode("too_large", f"{path}: an animated WebP of {size}; save it as MP4 or WebM")
        stream = out.add_mux_stream("png", width=image.width, height=image.height, time_base=_TICK_S)
        at_ms = 0
        for frame in ImageSequence.Iterator(image):
            frame.save(png := io.BytesIO(), "PNG", compress_level=1)
            shown_ms = frame.info["duration"] if frame.info["duration"] > _IGNORED_MS else _USUAL_MS
            packet = av.Packet(png.getvalue())
            packet.pts = packet.dts = at_ms
            packet.stream, packet.time_base, packet.duration, packet.is_keyframe = stream, _TICK_S, shown_ms, True
            out.mux(packet)
            at_ms += shown_ms
    return video.getvalue()


# ----------------------------------------------------------------------------------------------------------------------
# A raw stream, which has no times and no index, as an MP4 file at the frame rate in its header.


def _in_container(path: str) -> str:
    """Return the path of a temporary file. Its times are in decoding order, which `probe` corrects as for AVI."""
    there = os.stat(path)
    return f"{_remuxed(path, there.st_size, there.st_mtime_ns).name}/video.mp4"


@lru_cache(maxsize=1)
def _remuxed(path: str, *version: int) -> ScratchFolder:
    with av.open(path, options={"format_whitelist": ",".join(_RAW_FORMATS)} | DECODER_LIMIT) as raw:
        source = raw.streams.video[0]
        if not source.codec_context.framerate:
            cure = "give it one: mkvmerge --default-duration 0:30fps -o NEW.mkv FILE"
            raise CannotDecode("no_timestamps", f"{path}: a raw {raw.format.name} stream without a frame rate; {cure}")
        folder, time = ScratchFolder(), 0
        with writing_scratch(folder.name), av.open(f"{folder.name}/video.mp4", "w") as out:
            stream = out.add_stream_from_template(source)
            for packet in raw.demux(source):
                if packet.size:
                    packet.stream, packet.pts, packet.dts = stream, time, time
                    time += packet.duration or 1
                    out.mux(packet)
    return folder

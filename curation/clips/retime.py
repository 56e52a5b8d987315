"""A stored clip again at another frame rate and size, in pieces of fixed length: what trainers of other models read.

Frames are chosen by their time stamps: each new frame shows what was on the screen in the middle of its time, so that
neither a variable rate nor rounded time stamps shift anything, and a clip that has the wanted rate keeps every frame.

The pieces are encoded almost without loss, because a trainer learns what an encoder leaves behind, and without
B-frames, so that every reader counts the same frames from the same first one. Their colours are BT.601 at every size:
what readers take that do not look.
"""

import io
import tempfile
from collections.abc import Iterator, Sequence
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
from av.video.reformatter import ColorRange, Colorspace
from av.video.stream import VideoStream

from curation.clips._even_motion import distinct_frames, interpolate, positions
from curation.clips.clip import Stretch
from curation.clips.mux import index_first, sound_packets
from curation.clips.sound import Sound, SoundReader
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.probe import VideoInfo, open_video, probe

# mbtree=0: as in curation/clips/encode.py.
_OPTIONS = {"preset": "veryfast", "crf": "12", "bf": "0", "threads": "1", "x264-params": "mbtree=0"}


def retimed(
    data: bytes,
    stretches: Sequence[Stretch],
    *,
    rate_fps: int,
    size: tuple[int, int],
    sound: bool,
    silence: bool = False,
    even_motion: bool = False,
) -> Iterator[bytes]:
    """Each stretch as an mp4 of exactly its frames, H.264 and AAC.

    Args:
        data: the clip.
        stretches: in the order of their starts, without overlap.
        size: (width, height), both even. The picture is scaled to cover it, and what stands out is cut off evenly.
        sound: keep the clip's sound, if it has any.
        silence: give a stretch without audio a silent track.
        even_motion: interpolate frames where taking the nearest ones would judder.

    Raises:
        CannotDecode: the clip, or a frame of it that is wanted, cannot be decoded.
    """
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        path = Path(folder) / "clip.mp4"
        path.write_bytes(data)
        info = probe(path)
        heard = _sounds(path, info, stretches, rate_fps) if sound and info.audio else [None] * len(stretches)
        numbers = [np.arange(each.start, each.start + each.frames) for each in stretches]
        if even_motion:
            pictures = _even_frames(info, [each / rate_fps for each in numbers], size)
        else:
            pictures = _pictures(info, _shown(info, rate_fps, numbers[-1][-1] + 1)[np.concatenate(numbers)], size)
        for stretch, its_sound in zip(stretches, heard, strict=True):
            audio = its_sound or (_silence(stretch.frames / rate_fps) if silence else None)
            yield _encoded(pictures, stretch.frames, rate_fps, size, audio)


def _even_frames(info: VideoInfo, wanted_s: list[np.ndarray], size: tuple[int, int]) -> Iterator[np.ndarray]:
    """RGB frames at exactly the times of each stretch."""
    thumbnails = _pictures(info, np.arange(len(info.times_s)), (size[0] // 8 * 2 + 2, size[1] // 8 * 2 + 2))
    distinct, times_s = distinct_frames(thumbnails, np.asarray(info.times_s))
    places = np.maximum.accumulate(np.concatenate([positions(times_s, each) for each in wanted_s]))
    needed = np.union1d(np.floor(places), np.ceil(places)).astype(int)
    decoded = zip(needed, _pictures(info, distinct[needed], size), strict=True)
    at, before, after = -1, np.empty(0), np.empty(0)
    for place in places.tolist():
        while at < place:
            before, (at, after) = after, next(decoded)
        yield after if at == place else interpolate(before, after, place % 1)


def _silence(seconds: float, rate: int = 48000) -> Sound:
    frame = av.AudioFrame.from_ndarray(np.zeros((2, round(seconds * rate)), np.float32), "fltp", "stereo")
    frame.sample_rate, frame.pts, frame.time_base = rate, 0, Fraction(1, rate)
    return Sound(frames=[frame], sample_rate=rate, layout="stereo")


def _shown(info: VideoInfo, rate_fps: int, frames: int) -> np.ndarray:
    """The clip's frame that is on the screen in the middle of each new frame."""
    middles = (np.arange(frames) + 0.5) / rate_fps
    return np.searchsorted(info.times_s, middles, side="right") - 1


def _pictures(info: VideoInfo, wanted: np.ndarray, size: tuple[int, int]) -> Iterator[np.ndarray]:
    """RGB pictures of the frames `wanted`, which never fall, one by one; a frame that is wanted twice comes twice."""
    width, height = size
    scale = max(width / info.display_size[0], height / info.display_size[1])
    whole = tuple(max(side, round(scale * shown)) for side, shown in zip(size, info.display_size, strict=True))
    left, top = (whole[0] - width) // 2, (whole[1] - height) // 2
    # Frame 0 is always decoded: 4:4:4 video of old x264 versions comes out corrupt if the decoder starts later.
    stream = FilmFrames(info).stream(size=(whole[0], whole[1]), numbers=np.union1d([0], wanted))
    decoded = (each for each in stream if each[0] >= wanted[0])
    number, picture = -1, np.empty(0)
    for each in wanted.tolist():
        if number < each:
            number, picture = next(decoded, (-1, picture))
            picture = picture[top : top + height, left : left + width]
        if number != each:
            raise CannotDecode("undecodable", f"frame {each} of the clip cannot be decoded")
        yield picture


def _sounds(path: Path, info: VideoInfo, stretches: Sequence[Stretch], rate_fps: int) -> list[Sound | None]:
    container, _ = open_video(path)
    with container:
        reader = SoundReader(container.streams.audio[0])
        for packet in container.demux(reader.stream):
            reader.take(packet)
        begin = info.pts[0] * info.time_base
        times = [(Fraction(each.start, rate_fps), Fraction(each.start + each.frames, rate_fps)) for each in stretches]
        return [reader.samples(begin + start, begin + end) for start, end in times]


def _encoded(
    pictures: Iterator[np.ndarray], frames: int, rate_fps: int, size: tuple[int, int], sound: Sound | None
) -> bytes:
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4", options={"fflags": "+bitexact"}) as out:
        stream = out.add_stream("libx264", rate=rate_fps, options=_OPTIONS)
        assert isinstance(stream, VideoStream)
        stream.width, stream.height, stream.pix_fmt = *size, "yuv420p"
        stream.codec_context.colorspace, stream.codec_context.color_range = Colorspace.SMPTE170M, ColorRange.MPEG
        heard = sound_packets(out, sound) if sound is not None else iter(())
        for number in range(frames):
            frame = av.VideoFrame.from_ndarray(np.ascontiguousarray(next(pictures)), "rgb24").reformat(
                format="yuv420p", dst_colorspace=Colorspace.SMPTE170M, dst_color_range=ColorRange.MPEG
            )
            frame.pts, frame.time_base, frame.duration = number, Fraction(1, rate_fps), 1
            out.mux(stream.encode(frame))
        out.mux(stream.encode())
        for _, packet in heard:
            out.mux(packet)
    return index_first(buffer.getvalue())

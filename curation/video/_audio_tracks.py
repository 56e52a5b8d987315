"""Which audio track belongs to a video stream: by the container's programs, flags and titles, and by the audio itself.

Audio is decoded only where several tracks remain, and only until the first of them has proved audible.
"""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fractions import Fraction

import av
import numpy as np
from av.audio.frame import AudioFrame
from av.audio.stream import AudioStream
from av.container import InputContainer
from av.stream import Disposition

from curation.video._container import other_programs
from curation.video.info import AudioInfo, Note
from curation.video.opening import open_video

_DISCOVERED = ("mpegts", "mpeg", "flv")  # containers in which only its packets reveal a track, or its format
_PROBE_MARGIN_BYTES = 5_000_000  # libav's default `probesize`
_MOST_LISTED = 8

# What makes a track an extra to the main one: its flags, or words in its title.
_EXTRAS = (
    (
        "commentary",
        Disposition.comment,
        r"[ck]omm?ent(aa?r|air|ário|ář|ár|ti|o)|комм?ентар|σχολιασμ|コメンタリ|副音声|코멘터리|评论|評論|解说",
    ),
    (
        "audio description",
        Disposition.visual_impaired | Disposition.descriptions,
        r"des[ck]ri(p|bed|ção|zione)|visual(ly)?.impaired|hörfilm|hörfassung|\bdvs\b|(?-i:\bAD\b)"
        r"|syns?tolk|kuvailutulk|audiopopis|sesli betimleme|口述影像|音声ガイド|解説|화면 ?해설",
    ),
    (
        "music or effects",
        Disposition.karaoke | Disposition.clean_effects,
        r"isolated (score|music)|(music|score).only|karaoke|\bm ?& ?e\b",
    ),
)
_NEGATION = re.compile(r"\b(no|non|without|ohne|sans|sin|sem|senza|без)\b", re.IGNORECASE)
_DESCRIPTION_LANGUAGES = ("nar", "qad")  # as British and French broadcasters tag it
_TITLE_KEYS = ("title", "name", "handler_name")
_UNNAMED_OR_CENTER = ("FC", "NONE")

_LEVELS_DBFS = (-45.0, -70.0)  # above the hiss and hum of an unused input; then, for quiet videos, above dither
_ENOUGH_FRACTION, _ENOUGH_S = 0.1, 60.0  # a track that is audible for either needs no comparison
_LONGER = 4  # times that another track must be audible to replace it


@dataclass(frozen=True)
class _Track:
    """One audio stream.

    Attributes:
        number: from 1, among the file's audio streams.
        extra: what it is, if it is not the main audio.
        unusable: why it is out of the question.
        rank: lower for a track that the container prefers.
    """

    number: int
    index: int
    language: str
    extra: str | None
    unusable: str | None
    rank: tuple[bool, ...]
    info: AudioInfo | None
    is_silent: bool = False

    def __str__(self) -> str:
        language = self.language if self.language != "und" else ""
        about = ", ".join(filter(None, (language, self.extra, self.unusable, "silent" if self.is_silent else "")))
        return f"{self.number} ({about})" if about else str(self.number)


def choose_audio(
    path: str, container: InputContainer, video_index: int, duration_s: float, wanted: int | str
) -> tuple[AudioInfo | None, Note | None]:
    """The audio of a video's clips, and what a person should know about the choice.

    Args:
        container: the open file at `path`.
        wanted: `auto`, a track's number from 1, or a language code. A video without such a track gets `auto`.
    """
    tracks = _tracks(container, video_index)
    known = {each.index for each in tracks if each.info}
    probe_bytes = 0
    if container.format.name in _DISCOVERED and _may_start_late(tracks):
        probe_bytes = os.path.getsize(path)
        with open_video(path, probe_bytes=probe_bytes)[0] as whole:
            tracks = _tracks(whole, video_index)

    asked = _asked_for(tracks, wanted)
    candidates = sorted(asked or _main_tracks(tracks), key=lambda each: each.rank)
    if len(candidates) > 1:
        silent = _silent_tracks(path, probe_bytes, [each.index for each in candidates], duration_s)
        tracks = [replace(each, is_silent=each.index in silent) for each in tracks]
        candidates = [each for each in candidates if each.index not in silent]
    taken = candidates[0] if candidates else None

    note = _note(tracks, taken, missing=None if asked or wanted == "auto" else wanted)
    if taken is None or taken.info is None:
        return None, note
    if taken.index in known:
        return taken.info, note
    return replace(taken.info, probe_bytes=_first_byte(path, probe_bytes, taken.index) + _PROBE_MARGIN_BYTES), note


def audio_info(stream: AudioStream) -> AudioInfo:
    """Of a stream that can be decoded."""
    base = stream.time_base or Fraction(1)
    return AudioInfo(
        codec=stream.codec_context.name,
        sample_rate=stream.codec_context.sample_rate,
        channels=stream.codec_context.channels or 0,
        start_s=float((stream.start_time or 0) * base),
        duration_s=float((stream.duration or 0) * base),
        stream=stream.index,
    )


def _tracks(container: InputContainer, video_index: int) -> list[_Track]:
    foreign = other_programs(container, video_index)
    tracks = []
    for number, stream in enumerate(container.streams.audio, 1):
        info = audio_info(stream) if stream.codec_context and stream.codec_context.sample_rate else None
        unusable = None
        if stream.index in foreign:
            unusable = "another program"
        elif info is None:
            unusable = "empty" if stream.codec_context else "no decoder"
        language = (stream.language or "").encode(errors="ignore").decode()  # PyAV 19 escapes bytes that are not UTF-8
        tracks.append(_Track(number, stream.index, language, _extra(stream), unusable, _rank(stream), info))
    return tracks


def _extra(stream: AudioStream) -> str | None:
    title = " ".join(value for key, value in stream.metadata.items() if key.lower() in _TITLE_KEYS).replace("_", " ")
    title = _NEGATION.split(title)[0]  # "Main, without commentary"
    for kind, flags, words in _EXTRAS:
        if stream.disposition & flags or re.search(words, title, re.IGNORECASE):
            return kind
    return "audio description" if stream.language in _DESCRIPTION_LANGUAGES else None


def _rank(stream: AudioStream) -> tuple[bool, ...]:
    flags = stream.disposition
    channels = [each.name for each in stream.codec_context.layout.channels] if stream.codec_context else []
    return (
        bool(flags & Disposition.dependent),
        len(channels) == 1 and channels[0] not in _UNNAMED_OR_CENTER,  # of a mix with a track per channel
        not flags & Disposition.default,
        bool(flags & Disposition.hearing_impaired),
        not flags & Disposition.original,
        bool(flags & Disposition.dub),
    )


def _may_start_late(tracks: Sequence[_Track]) -> bool:
    """Whether audio may begin after the few seconds that libav reads when it opens a file."""
    has_main = any(not (each.unusable or each.extra) for each in tracks)
    return not has_main or any(each.unusable == "empty" for each in tracks)


def _main_tracks(tracks: Sequence[_Track]) -> list[_Track]:
    """Extras count only if the video has nothing else, in which case a player plays them too."""
    own = [each for each in tracks if each.unusable in (None, "no decoder")]
    return [each for each in [each for each in own if not each.extra] or own if each.info]


def _asked_for(tracks: Sequence[_Track], wanted: int | str) -> list[_Track]:
    if isinstance(wanted, int):
        return [each for each in tracks if each.number == wanted and each.info]
    return [each for each in _main_tracks(tracks) if has_language(each.language, wanted)]


def _note(tracks: Sequence[_Track], taken: _Track | None, missing: int | str | None) -> Note | None:
    if not tracks:
        return None
    listed = ", ".join(map(str, tracks[:_MOST_LISTED])) + (", ..." if len(tracks) > _MOST_LISTED else "")
    held = f"{len(tracks)} audio tracks: {listed}" if len(tracks) > 1 else f"audio track {listed}"
    result = f"number {taken.number} was taken" if taken else "its clips have no audio"
    if missing is not None:
        return Note("audio_track_missing", f"has no audio track {missing} (clips.audio_track), but {held}; {result}")
    if taken is None or (taken.extra and len(tracks) == 1):
        return Note("no_main_audio", f"holds only {held}; {result}")
    if len(tracks) > 1:
        return Note("several_audio_tracks", f"holds {held}; {result} (clips.audio_track picks a number or language)")
    return None


def _silent_tracks(path: str, probe_bytes: int, indices: Sequence[int], duration_s: float) -> set[int]:
    """Those of these streams that are nearly silent beside another of them; never all. The first is preferred."""
    enough_s = min(_ENOUGH_S, _ENOUGH_FRACTION * duration_s)
    audible_s = {level: dict.fromkeys(indices, 0.0) for level in _LEVELS_DBFS}
    for index, frame in _frames(path, probe_bytes, indices):
        amplitude = _amplitude(frame)
        for level, seconds in audible_s.items():
            if amplitude > 10 ** (level / 20):
                seconds[index] += frame.samples / frame.sample_rate
        if audible_s[_LEVELS_DBFS[0]][indices[0]] >= enough_s:
            return set()
    for seconds in audible_s.values():
        needed_s = min(enough_s, max(seconds.values()) / _LONGER)
        if silent := {index for index in indices if seconds[index] < needed_s}:
            return silent
    return set()


def _frames(path: str, probe_bytes: int, indices: Sequence[int]) -> Iterator[tuple[int, AudioFrame]]:
    """The frames of these streams, each with its stream's index. Damaged packets are left out."""
    with open_video(path, probe_bytes=probe_bytes)[0] as container, suppress(av.error.FFmpegError):
        streams = {each.index: each for each in container.streams.audio if each.index in indices}
        for packet in container.demux(*streams.values()):
            with suppress(av.error.FFmpegError):
                frames = streams[packet.stream_index].decode(packet) if packet.size else []
                yield from ((packet.stream_index, frame) for frame in frames)


def _amplitude(frame: AudioFrame) -> float:
    """The RMS of the loudest channel, without any offset; full scale is 1."""
    try:
        samples = frame.to_ndarray()
    except ValueError:  # 64-bit integers, which PyAV does not convert
        return 1.0
    full_scale = 1.0 if samples.dtype.kind == "f" else 2.0 ** (frame.format.bits - 1)
    channels = samples if frame.format.is_planar else samples.reshape(frame.samples, -1).T
    return float(np.std(channels, axis=1).max()) / full_scale


def _first_byte(path: str, probe_bytes: int, index: int) -> int:
    """Where a stream begins in the file; `probe_bytes` if that is not known."""
    with open_video(path, probe_bytes=probe_bytes)[0] as container, suppress(av.error.FFmpegError):
        return next((packet.pos for packet in container.demux(index) if packet.pos), probe_bytes)
    return probe_bytes


# ----------------------------------------------------------------------------------------------------------------------
# Containers name a language by ISO 639-2, in two variants, or by ISO 639-1 with a region.

_CODES = """af:afr am:amh ar:ara az:aze be:bel bg:bul bn:ben bo:bod:tib bs:bos ca:cat cs:ces:cze cy:cym:wel da:dan
    de:deu:ger el:ell:gre en:eng es:spa et:est eu:eus:baq fa:fas:per fi:fin fr:fra:fre ga:gle gl:glg gu:guj ha:hau
    he:heb:iw hi:hin hr:hrv hu:hun hy:hye:arm id:ind is:isl:ice it:ita ja:jpn ka:kat:geo kk:kaz km:khm kn:kan ko:kor
    lo:lao lt:lit lv:lav mi:mri:mao mk:mkd:mac ml:mal mn:mon mr:mar ms:msa:may mt:mlt my:mya:bur ne:nep nl:nld:dut
    no:nor:nb:nob:nn:nno pa:pan pl:pol ps:pus pt:por ro:ron:rum ru:rus si:sin sk:slk:slo sl:slv so:som sq:sqi:alb
    sr:srp sv:swe sw:swa ta:tam te:tel th:tha tl:tgl:fil tr:tur uk:ukr ur:urd uz:uzb vi:vie yo:yor zh:zho:chi zu:zul"""
_SHORTEST = {code: codes[:2] for codes in _CODES.split() for code in codes.split(":")}


def has_language(tag: str, wanted: str) -> bool:
    """Whether a track's tag names this language. Regions are ignored, and a transport stream's tag may list several."""
    return _language(wanted) in map(_language, tag.split(","))


def _language(code: str) -> str:
    code = code.strip().lower().replace("_", "-").partition("-")[0]
    return _SHORTEST.get(code, code)

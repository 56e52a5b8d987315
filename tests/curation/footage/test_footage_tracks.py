"""A clip has the audio that belongs to its video. Each track is a tone of its own pitch."""

import numpy as np
import pytest

from curation.video.audio import clip_audio, source_audio
from curation.video.probe import probe
from pipelines.spec import SpecError, parse_spec
from tests.curation.clips.film_info import start_s
from tests.curation.footage.footage_videos import X264, curated, ffmpeg, joined

VIDEO = "-f lavfi -i testsrc2=s=64x48:r=25:d=1"
LOW, HIGH, SILENT = "sine=400:r=48000", "sine=1000:r=48000", "anullsrc=r=48000:cl=mono"
HISS = "anoisesrc=a=0.003:r=48000"


def with_tracks(path, sources, options=""):
    inputs = " ".join(f"-f lavfi -t 1 -i {each}" for each in sources)
    maps = " ".join(f"-map {number}" for number in range(len(sources) + 1))
    return ffmpeg(f"{VIDEO} {inputs} {maps} {X264} -c:a aac {options}", path)


def pitch(clip):
    """To 100 Hz; 0 for silence, and None without audio."""
    if not clip.row["has_audio"]:
        return None
    samples = clip_audio(bytes(clip.data), 8000, mono=True).values[0]
    return round(np.abs(np.fft.rfft(samples)).argmax() * 8000 / len(samples), -2)


@pytest.mark.parametrize(
    ("name", "options", "said"),
    [
        ("a.mkv", "-disposition:a:0 comment -disposition:a:1 0 -default_mode passthrough", "commentary"),
        ("a.mkv", "-disposition:a:0 comment+default -disposition:a:1 0", "commentary"),
        ("a.mkv", "-disposition:a:0 descriptions+visual_impaired", "audio description"),
        ("a.mkv", "-metadata:s:a:0 title=Director's_Commentary -metadata:s:a:1 title=No_commentary", "commentary"),
        ("a.mkv", "-metadata:s:a:0 title=Audiocommentaar", "commentary"),
        ("a.mkv", "-metadata:s:a:0 title=Syntolkning", "audio description"),
        ("a.mkv", "-metadata:s:a:0 title=Hörfilm", "audio description"),
        ("a.mkv", "-metadata:s:a:0 title=Isolated_score", "music or effects"),
        ("a.mp4", "-metadata:s:a:0 handler_name=Audio_Description", "audio description"),
        ("a.mp4", "-metadata:s:a:0 title=Commentary", "commentary"),
        ("a.mp4", "-disposition:a:0 comment -disposition:a:1 0", "commentary"),
        ("a.ts", "-c:a mp2 -disposition:a:0 visual_impaired -metadata:s:a language=eng", "eng, audio description"),
        ("a.ts", "-metadata:s:a:0 language=nar", "nar, audio description"),
        ("a.vob", "-c:v mpeg2video -c:a ac3 -audio_service_type:a:0 co", "commentary"),
    ],
)
def test_an_extra_is_not_taken(tmp_path, name, options, said):
    (clip,), source = curated(with_tracks(tmp_path / name, [LOW, HIGH], options))
    assert (pitch(clip), source["status"], source["reason"]) == (1000, "ok", "several_audio_tracks")
    assert f"1 ({said}), 2" in source["message"]
    assert "number 2 was taken" in source["message"]


@pytest.mark.parametrize(
    ("name", "sources", "options", "expected"),
    [
        ("a.mkv", [SILENT, HIGH], "", 1000),
        ("a.mxf", [SILENT, HISS, HIGH, LOW], "-c:v mpeg2video -c:a pcm_s24le", 1000),
        ("a.mov", ["aevalsrc=0.1:s=48000", HIGH], "-c:a pcm_u8", 1000),  # an offset is inaudible
        ("a.mp4", [SILENT, f"{HIGH},volume=-35dB"], "", 1000),
        ("a.mp4", [f"{LOW},volume=-20dB", HIGH], "", 400),
        ("a.mp4", [f"{LOW},adelay=700", HIGH], "", 400),
        ("a.mkv", [LOW, HIGH], "-disposition:a:0 0 -disposition:a:1 default", 1000),
        ("a.mkv", [LOW, HIGH], "-disposition:a:0 dub -disposition:a:1 original -default_mode passthrough", 1000),
        ("a.mkv", [SILENT, HIGH], "-disposition:a:1 comment", 0),
        ("a.mkv", [SILENT, SILENT], "", 0),
    ],
)
def test_of_main_tracks_the_preferred_audible_one_is_taken(tmp_path, name, sources, options, expected):
    (clip,), source = curated(with_tracks(tmp_path / name, sources, options))
    assert (pitch(clip), source["reason"]) == (expected, "several_audio_tracks")


def test_tags_that_are_not_utf_8_are_read_and_named_without_their_bad_bytes(tmp_path):
    options = "-metadata title=XYZ -metadata:s:a:0 title=XYZ -metadata:s:a:0 language=XYZ -write_crc32 0"
    path = with_tracks(tmp_path / "a.mkv", [LOW, HIGH], options)
    path.write_bytes(path.read_bytes().replace(b"XYZ", b"X\xe9Z"))
    (clip,), source = curated(path)
    assert pitch(clip) == 400
    assert b"XZ" in source["message"].encode()


@pytest.mark.parametrize(
    ("programs", "expected", "said"),
    [
        ("-program st=0:st=3 -program st=1:st=2", 1000, "number 1 was taken"),
        ("-program st=1:st=2 -program st=0:st=3", 1000, "1 (another program), 2; number 2 was taken"),
        ("-program st=0 -program st=1:st=2:st=3", None, "its clips have no audio"),
    ],
)
def test_another_programs_audio_is_not_taken(tmp_path, programs, expected, said):
    inputs = f"{VIDEO} -f lavfi -i testsrc2=s=32x32:r=5:d=0.4 -f lavfi -t 1 -i {LOW} -f lavfi -t 1 -i {HIGH}"
    path = ffmpeg(f"{inputs} -map 0 -map 1 -map 2 -map 3 {X264} -c:a mp2 {programs}", tmp_path / "a.ts")
    (clip,), source = curated(path)
    assert (clip.row["width"], pitch(clip)) == (64, expected)
    assert said in source["message"]


@pytest.mark.parametrize(
    ("name", "options"),
    [
        pytest.param("a.ts", f"{X264} -c:a aac", marks=pytest.mark.long),
        ("a.ts", "-c:v mpeg2video -bf 2 -c:a mp2"),
        ("a.vob", "-c:v mpeg2video -bf 2 -c:a ac3"),
        pytest.param("a.flv", f"{X264} -c:a libmp3lame", marks=pytest.mark.long),
        ("a.mkv", f"{X264} -c:a aac"),
    ],
)
def test_audio_that_starts_late_is_found(tmp_path, name, options):
    """After 90 s, which is the furthest that libav looks by itself."""
    inputs = f"-f lavfi -i testsrc2=s=64x48:r=5:d=100 -itsoffset 95 -f lavfi -t 5 -i {HIGH}"
    path = ffmpeg(f"{inputs} {options} -max_muxing_queue_size 9999", tmp_path / name)
    clips, source = curated(path, detector="content")
    assert (source["reason"], source["lost_error_s"]) == (None, 0)
    assert [pitch(clip) for clip in clips] == [None] * (len(clips) - 1) + [1000]
    info = probe(path)
    assert next(source_audio(info, 8000)).start_s - start_s(info) == pytest.approx(95, abs=0.3)


def test_audio_that_a_later_part_of_a_recording_adds_is_found(tmp_path):
    mute = ffmpeg(f"-f lavfi -i testsrc2=s=64x48:r=25:d=10 {X264}", tmp_path / "mute.ts")
    clips, _ = curated(joined(tmp_path / "a.ts", mute, with_tracks(tmp_path / "later.ts", [HIGH])))
    assert (len(clips), pitch(clips[-1])) == (2, 1000)


@pytest.fixture(scope="module")
def dubbed(tmp_path_factory):
    languages = "-metadata:s:a:0 language=eng -metadata:s:a:1 language=ger -metadata:s:a:2 language=ger"
    sources = [LOW, "sine=700:r=48000", HIGH]
    return with_tracks(tmp_path_factory.mktemp("dubbed") / "a.mkv", sources, f"{languages} -disposition:a:1 comment")


@pytest.mark.parametrize(
    ("wanted", "expected", "reason"),
    [
        ("auto", 400, "several_audio_tracks"),
        (2, 700, "several_audio_tracks"),
        ("de", 1000, "several_audio_tracks"),
        ("DEU", 1000, "several_audio_tracks"),
        ("fr", 400, "audio_track_missing"),
        (4, 400, "audio_track_missing"),
    ],
)
def test_the_spec_picks_a_track_or_language(dubbed, wanted, expected, reason):
    spec = parse_spec({"input": {"uris": ["a"]}, "clips": {"audio_track": wanted}}, "test")
    (clip,), source = curated(dubbed, audio_track=spec.source_settings().audio_track)
    assert (pitch(clip), source["reason"]) == (expected, reason)
    assert clip.row["clip_id"] == curated(dubbed)[0][0].row["clip_id"]


@pytest.mark.parametrize("wanted", [0, 1.5, True, False, "off", "German", [1]])
def test_a_track_that_cannot_be_meant_is_refused(wanted):
    with pytest.raises(SpecError, match=r"clips\.audio_track: takes auto"):
        parse_spec({"input": {"uris": ["a"]}, "clips": {"audio_track": wanted}}, "test")


def test_a_single_track_gets_a_note_only_if_it_is_an_extra(tmp_path):
    assert curated(with_tracks(tmp_path / "a.mkv", [LOW]))[1]["reason"] is None
    (clip,), source = curated(with_tracks(tmp_path / "b.mkv", [LOW], "-disposition:a:0 comment"))
    assert (pitch(clip), source["reason"]) == (400, "no_main_audio")


def test_the_choice_is_noted_beside_another_note(tmp_path):
    _, source = curated(with_tracks(tmp_path / "a.mp4", [LOW, HIGH], "-f matroska"))
    assert source["reason"] == "wrong_extension"
    assert "holds 2 audio tracks: 1, 2; number 1 was taken" in source["message"]

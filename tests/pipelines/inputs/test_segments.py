"""A saved stream and the parts of a DVD title are one video each, and a playlist opens nothing outside its folder."""

import re
import shlex
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import av
import pytest

from curation.errors import CannotDecode
from curation.fetch import input_policy
from curation.fetch.archives import Archives
from curation.fetch.local_file import fetched
from curation.video.probe import probe
from pipelines.api.whole_job import curate
from tests.pipelines.job.described import described, filled
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.sweeps import with_long

_HLS = "-f hls -hls_time 1 -hls_list_size 0"
STREAMS = {
    "ts": f"{_HLS} index.m3u8",
    "fmp4": f"{_HLS} -hls_segment_type fmp4 index.m3u8",
    "ranges": f"{_HLS} -hls_flags single_file index.m3u8",
    "master": f"-map 0:v -map 0:v -map 1:a -s:v:0 64x36 -b:v:0 20k -b:v:1 90k {_HLS} -master_pl_name index.m3u8 "
    "-var_stream_map 'v:0,agroup:a v:1,agroup:a a:0,agroup:a' v%v/media.m3u8",
    "dash": "-f dash -seg_duration 1 index.mpd",
    "dash-list": "-f dash -seg_duration 1 -use_template 0 index.mpd",
}
CHEAP = {"text": "off", "motion": "off"}


def encoded(folder: Path, output: str, codec: str = "libx264 -preset ultrafast") -> Path:
    """Three seconds with audio."""
    folder.mkdir(parents=True, exist_ok=True)
    inputs = "-f lavfi -i testsrc2=s=128x72:r=25:d=3 -f lavfi -i sine=d=3"
    subprocess.run(
        shlex.split(f"ffmpeg -nostdin -v error {inputs} -c:v {codec} -g 25 {output}"), cwd=folder, check=True
    )
    return folder


def contents(uri: str) -> tuple[int, int, int]:
    """Frames, width and audio tracks."""
    with closing(Archives()) as archives, fetched(uri, {}, archives) as source, av.open(source.path) as video:
        return probe(source.path).frames, video.streams.video[0].width, len(video.streams.audio)


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return encoded(tmp_path_factory.mktemp("saved"), STREAMS["ts"])


@pytest.mark.parametrize("kind", with_long(STREAMS, "master", "dash"))
def test_a_saved_stream_is_one_video(tmp_path: Path, kind: str) -> None:
    folder, said = encoded(tmp_path / "stream", STREAMS[kind]), []
    (playlist,) = folder.glob("index.m[3p]*")
    filled(tmp_path, {"stream/index.txt": b"a pattern"})
    expected = {f"segments://{playlist.name}::{folder}": [(None, "a pattern", {})]}
    assert described(tmp_path, said) == expected
    assert not said
    filled(tmp_path, {"list.txt": f"stream/{playlist.name}".encode()})
    for uri in (playlist, tmp_path / "list.txt", folder / "**/*", tmp_path / f"*/{playlist.name}", *expected):
        assert described(uri) == expected, uri
    assert contents(*expected) == (75, 128, 1)


def test_a_playlist_opens_only_what_is_in_its_folder(saved: Path, tmp_path: Path, monkeypatch) -> None:
    folder, said = tmp_path / "stream", []
    shutil.copy(saved / "index2.ts", tmp_path)
    names = ["https://cdn.invalid/a/index0.ts?token=1", "../index2.ts", saved / "index1.ts"]
    text = "#EXTM3U\n#EXT-X-TARGETDURATION:1\n" + "".join(f"#EXTINF:1,\n{name}\n" for name in names)
    filled(folder, {"index.m3u8": text.encode(), "index0.ts": (saved / "index0.ts").read_bytes()})
    (uri,) = described(folder, said)
    assert contents(uri)[0] == 25
    assert "2 of its segments are not in its folder" in said[0]
    (folder / "index1.ts").symlink_to(saved / "index1.ts")
    monkeypatch.setenv(input_policy.VARIABLE, input_policy.InputPolicy.of([str(tmp_path)]).dumps())
    with pytest.raises(input_policy.Forbidden):
        contents(uri)


def test_an_encrypted_stream_is_one_failure(saved: Path, tmp_path: Path) -> None:
    playlist = Path(shutil.copytree(saved, tmp_path / "stream")) / "index.m3u8"
    playlist.write_text(playlist.read_text().replace("#EXTINF", '#EXT-X-KEY:METHOD=AES-128,URI="key"\n#EXTINF', 1))
    (uri,) = described(tmp_path)
    with pytest.raises(CannotDecode, match="is encrypted"):
        contents(uri)


def test_a_title_is_one_video_and_a_damaged_end_costs_no_clip(tmp_path: Path) -> None:
    whole = (encoded(tmp_path, "-bf 2 -q:v 2 -f vob a.vob", "mpeg2video") / "a.vob").read_bytes()
    half = len(whole) // 4096 * 2048
    files = {"VTS_01_1.VOB": whole[:half], "VTS_01_2.VOB": whole[half:], "cut.vob": whole[: len(whole) // 2400 * 2048]}
    with in_process():
        dataset = curate(job(filled(tmp_path / "dvd", files), tmp_path / "out", scores=CHEAP))
    cut, title = sorted(dataset.clips().to_pylist(), key=lambda row: row["source_uri"])
    assert (title["source_uri"], title["frames"]) == (f"segments://VTS_01_*.VOB::{tmp_path}/dvd", 75)
    assert probe(cut["source_uri"]).frames - 4 <= cut["frames"] < probe(cut["source_uri"]).frames


@pytest.mark.long
def test_a_dataset_with_clips_of_single_segments_keeps_them(saved: Path, tmp_path: Path) -> None:
    folder = Path(shutil.copytree(saved, tmp_path / "stream", ignore=shutil.ignore_patterns("*.m3u8")))
    spec = job(folder, tmp_path / "out", scores=CHEAP, clips={"min": "0.5 s"})
    with in_process():
        before = curate(spec).clips()["clip_id"].to_pylist()
        shutil.copy(saved / "index.m3u8", folder)
        assert curate(spec).clips()["clip_id"].to_pylist() == before
    assert len(before) == 3


def test_a_git_lfs_pointer_is_named(tmp_path: Path) -> None:
    filled(tmp_path, {"a.mp4": b"version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 9\n"})
    with pytest.raises(CannotDecode, match="git lfs pull"):
        probe(tmp_path / "a.mp4")


@pytest.mark.parametrize("timeline", [0, 1])
def test_of_dash_renditions_a_whole_one_wins_over_a_better_part(tmp_path: Path, timeline: int) -> None:
    renditions = "-map 0:v -map 0:v -s:v:0 64x36 -b:v:0 20k -b:v:1 90k -adaptation_sets id=0,streams=v"
    folder, said = encoded(tmp_path, f"{renditions} -use_timeline {timeline} {STREAMS['dash']}"), []
    (folder / "chunk-stream1-00003.m4s").unlink()
    assert contents(*described(folder, said)) == (75, 64, 0)
    assert not said
    (folder / "chunk-stream0-00003.m4s").unlink()
    assert contents(*described(folder, said)) == (50, 128, 0)
    assert "1 of its segments are not in its folder" in said[0]


def master(folder: Path, *audios: str) -> str:
    media = [f'#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="a",{each}' for each in audios]
    (folder / "index.m3u8").write_text("\n".join(["#EXTM3U", *media, '#EXT-X-STREAM-INF:AUDIO="a"', "v.m3u8"]))
    (uri,) = described(folder)
    return uri


def test_default_audio_inside_the_video_is_not_replaced(tmp_path: Path) -> None:
    encoded(tmp_path, f"{_HLS} v.m3u8 -vn -ar 8000 {_HLS} commentary.m3u8")
    uri = master(tmp_path, 'NAME="commentary",URI="commentary.m3u8"', 'NAME="main",DEFAULT=YES')
    with closing(Archives()) as archives, fetched(uri, {}, archives) as source, av.open(source.path) as video:
        assert [each.rate for each in video.streams.audio] == [44100]


@pytest.mark.parametrize("kind", ["mpegts", "fmp4"])
def test_a_discontinuity_with_separate_audio_stays_in_sync(tmp_path: Path, kind: str) -> None:
    for name, drops in (("v", "-an"), ("a", "-vn")):
        options = f"{_HLS} -hls_segment_type {kind} -hls_fmp4_init_filename {name}.mp4"
        encoded(tmp_path, f"{drops} {options} {name}.m3u8", "libx264 -preset veryfast")
        text = (tmp_path / f"{name}.m3u8").read_text().removesuffix("#EXT-X-ENDLIST\n")
        again = re.sub(rf"(?m)^{name}(?=\d)", f"again-{name}", text[text.index("#EXTINF") :])
        (tmp_path / f"{name}.m3u8").write_text(f"{text}#EXT-X-DISCONTINUITY\n{again}#EXT-X-ENDLIST\n")
        for segment in list(tmp_path.glob(f"{name}[0-9]*")):
            shutil.copy(segment, tmp_path / f"again-{segment.name}")
    uri = master(tmp_path, 'DEFAULT=YES,URI="a.m3u8"')
    assert contents(uri) == (150, 128, 1)
    with closing(Archives()) as archives, fetched(uri, {}, archives) as source, av.open(source.path) as video:
        assert [float(each.duration * each.time_base) for each in video.streams] == pytest.approx([6, 6], abs=0.1)


@pytest.mark.parametrize("kind", ["mpegts", "fmp4"])
def test_segments_that_have_left_a_live_playlist_belong_to_its_video(tmp_path: Path, kind: str) -> None:
    for name in ("cam1", "cam2"):
        options = f"-hls_segment_type {kind} -hls_fmp4_init_filename {name}.mp4 -hls_flags omit_endlist"
        encoded(tmp_path, f"-f hls -hls_time 1 -hls_list_size 1 {options} {name}.m3u8")
    assert [contents(uri) for uri in described(tmp_path)] == [(75, 128, 1)] * 2


def test_the_counter_of_segments_need_not_be_the_last_number_in_their_names(tmp_path: Path) -> None:
    encoded(tmp_path, "-f hls -hls_time 1 -hls_list_size 2 -start_number 9 -hls_segment_filename s-%d-v1-a1.ts i.m3u8")
    assert [contents(uri) for uri in described(tmp_path)] == [(75, 128, 1)]


def test_a_recording_of_fragments_that_starts_again_with_the_same_header_loses_no_frame(tmp_path: Path) -> None:
    for name in "ab":
        encoded(tmp_path, f"{_HLS} -hls_segment_type fmp4 -hls_fmp4_init_filename {name}.mp4 {name}.m3u8")
    first, second = ((tmp_path / f"{name}.m3u8").read_text() for name in "ab")
    (tmp_path / "a.m3u8").write_text(first.replace("ENDLIST", "DISCONTINUITY") + second[second.index("#EXT-X-MAP") :])
    (tmp_path / "b.m3u8").unlink()
    assert [contents(uri) for uri in described(tmp_path)] == [(150, 128, 1)]

"""Every codec that a dataset can store plays in a real browser, and is encoded again only if it must be."""

import io
from collections.abc import Iterator
from pathlib import Path

import av
import numpy as np
import pytest
from playwright.sync_api import Browser, Page, expect

import clipmill
from curation.clips.plan import COPIED_CODECS
from curation.video.color import to_rgb
from tests.curation.footage.footage_videos import ffmpeg
from tests.pipelines.dashboard.pages import WAIT_MS, fetch, serving, watched
from tests.pipelines.job.in_process import in_process

pytestmark = pytest.mark.timeout(600)
X264 = "-c:v libx264 -preset veryfast"
X265 = "-c:v libx265 -preset ultrafast -x265-params log-level=none -tag:v hvc1"
VP9 = "-c:v libvpx-vp9 -deadline realtime -cpu-used 8"
AV1 = "-c:v libaom-av1 -usage realtime -cpu-used 8"
TEN_BITS = "-pix_fmt yuv420p10le"
HDR = f"{TEN_BITS} -colorspace bt2020nc -color_primaries bt2020 -color_trc"
VIDEOS = {
    "h264.mp4": X264,
    "h264-ac3.mkv": f"-f lavfi -i sine=d=2.4 -c:a ac3 {X264}",
    "h264-10.mp4": f"{X264} {TEN_BITS}",
    "h264-422.mov": f"{X264} -pix_fmt yuv422p",
    "hevc.mov": X265,
    "hevc-hlg.mov": f"{X265} {HDR} arib-std-b67",
    "hevc-pq.mov": f"{X265} {HDR} smpte2084",
    "vp9.webm": VP9,
    "vp9-pq.webm": f"{VP9} {HDR} smpte2084",
    "av1.mkv": AV1,
    "av1-10.mkv": f"{AV1} {TEN_BITS}",
    "mpeg4.avi": "-c:v mpeg4 -q:v 3",
}
HAS_PLAYED = "video => video.videoWidth > 0 && video.currentTime > 0"


@pytest.fixture(scope="module")
def clips(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, clipmill.Clip]]:
    """The dataset, and the clip of each video."""
    videos, root = tmp_path_factory.mktemp("videos"), tmp_path_factory.mktemp("job") / "codecs"
    for name, options in VIDEOS.items():
        ffmpeg(f"-f lavfi -i testsrc2=s=160x90:r=10:d=2.4 {options}", videos / name)
    with in_process():
        clipmill.curate(videos, root, preset="none", progress=False, scores={"text": "off"})
    found = {Path(clip.source_uri).name: clip for clip in clipmill.open(root)}
    assert found.keys() == VIDEOS.keys()
    assert {clip.stored["codec"] for clip in found.values()} == set(COPIED_CODECS)
    return root, found


@pytest.fixture(scope="module")
def link(clips: tuple[Path, dict[str, clipmill.Clip]]) -> Iterator[str]:
    with serving(clips[0]) as address:
        yield f"{address}/d/codecs"


@pytest.fixture
def tab(one_browser: Browser, link: str) -> Iterator[Page]:
    with one_browser.new_context(viewport={"width": 1400, "height": 900}) as context:
        context.set_default_timeout(WAIT_MS)
        with watched(context.new_page(), link.removesuffix("/d/codecs")) as page:
            yield page


def wait_until_it_plays(page: Page, selector: str) -> None:
    page.wait_for_function(HAS_PLAYED, arg=page.locator(selector).first.element_handle())


@pytest.mark.long
def test_every_codec_plays_under_the_pointer_in_browse(tab: Page, link: str) -> None:
    tab.goto(f"{link}/browse")
    expect(tab.locator(".tile")).to_have_count(len(VIDEOS))
    for index in range(len(VIDEOS)):
        tab.locator(f".tile[data-index='{index}']").hover()
        wait_until_it_plays(tab, f".tile[data-index='{index}'] video")


@pytest.mark.parametrize("name", ["hevc-hlg.mov", "mpeg4.avi"])
def test_the_editor_and_the_page_of_a_clip_play_what_chromium_cannot(
    tab: Page, link: str, clips: tuple[Path, dict[str, clipmill.Clip]], name: str
) -> None:
    clip_id = clips[1][name].clip_id
    tab.goto(f"{link}/browse?clip={clip_id}")
    wait_until_it_plays(tab, "#player")
    tab.goto(f"{link}/clip/{clip_id}")
    wait_until_it_plays(tab, "video[aria-label='The clip']")


@pytest.mark.long
def test_review_and_the_examples_of_decide_play_too(tab: Page, link: str) -> None:
    tab.goto(f"{link}/review")
    tab.locator(".tile video").first.wait_for()
    tab.wait_for_function("[...document.querySelectorAll('.tile video')].every(video => video.videoWidth)")
    expect(tab.get_by_text("cannot be played")).to_have_count(0)
    tab.goto(link)
    example = "a.clip:visible:has-text('hevc')"
    tab.locator(example).first.hover()
    wait_until_it_plays(tab, f"{example} video")


def test_only_what_the_browser_lacks_is_encoded(link: str, clips: tuple[Path, dict[str, clipmill.Clip]]) -> None:
    def as_stored(query: str) -> set[str]:
        found = {name: fetch(f"{link}/clip/{clip.clip_id}.mp4?{query}")[2] for name, clip in clips[1].items()}
        return {name for name, data in found.items() if data == clips[1][name].read_bytes(stored=True)}

    assert as_stored("") == set(VIDEOS)
    assert as_stored("plays=h264") == {"h264.mp4", "h264-ac3.mkv"}
    assert as_stored("plays=h264,hevc,vp9,av1") == {"h264.mp4", "h264-ac3.mkv", "hevc.mov", "vp9.webm", "av1.mkv"}


def test_an_encoded_clip_has_the_frames_and_colors_of_the_exported_one(
    link: str, clips: tuple[Path, dict[str, clipmill.Clip]]
) -> None:
    for name, clip in clips[1].items():
        with av.open(io.BytesIO(fetch(f"{link}/clip/{clip.clip_id}.mp4?plays=h264")[2])) as video:
            stream = video.streams.video[0].codec_context
            assert (stream.name, stream.pix_fmt) == ("h264", "yuv420p"), name
            frames = np.stack([to_rgb(frame) for frame in video.decode(video=0)])
        with av.open(io.BytesIO(clip.read_bytes())) as video:
            exported = np.stack([to_rgb(frame) for frame in video.decode(video=0)])
        assert np.abs(frames.astype(int) - exported).mean() < 5, name

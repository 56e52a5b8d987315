"""Browse's editor in a real browser, judged by the frames that it shows and that are exported."""

import base64
import io
import re
import threading
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from PIL import Image
from playwright.sync_api import Page, expect

import clipmill
from tests import chat_server
from tests.pipelines.choices.test_corrections import HEIGHT, SPEC, WIDTH, exported, numbers_of, shown, write_video
from tests.pipelines.dashboard.pages import WAIT_MS, Network, fetch, wait_in_browse
from tests.pipelines.export.cropping import SIDES
from tests.pipelines.job.in_process import in_process

SCREENSHOT = """video => {
    const canvas = document.createElement("canvas");
    [canvas.width, canvas.height] = [video.videoWidth, video.videoHeight];
    canvas.getContext("2d").drawImage(video, 0, 0);
    return canvas.toDataURL().split(",")[1];
}"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`template` has one video of 60 numbered frames as three clips."""
    made = tmp_path_factory.mktemp("editor")
    write_video(made / "numbered.mp4")
    with in_process():
        clipmill.curate(made / "numbered.mp4", made / "template", **SPEC)
    return made


@pytest.fixture
def page(laptop: Page, address: str, out: Path) -> Page:
    """With the second clip, frames 20 to 39, in the editor."""
    laptop.goto(f"{address}/d/{out.name}/browse")
    laptop.locator(".frame").nth(1).click()
    expect(laptop.locator("#range-words")).to_have_text("in 0, out 19 · 20 of 20 frames")
    return laptop


def on_screen(page: Page) -> int:
    """The number of the source's frame that the player shows."""
    page.wait_for_function("() => player.readyState >= 2 && !player.seeking")
    image = Image.open(io.BytesIO(base64.b64decode(page.locator("#player").evaluate(SCREENSHOT))))
    return numbers_of([np.asarray(image.convert("RGB"))])[0]


def exports(out: Path) -> list[tuple[int, int]]:
    """First and last frame of each exported clip."""
    numbers = [shown(mp4)[0] for mp4, _, _ in exported(out).values()]
    assert all(each == list(range(each[0], each[-1] + 1)) for each in numbers)
    return sorted((each[0], each[-1]) for each in numbers)


def said(page: Page, text: str) -> None:
    expect(page.locator("#toast")).to_contain_text(text)


def drag(page: Page, start: tuple[float, float], end: tuple[float, float]) -> None:
    """Between two points of the video, as fractions of its frame."""
    stage = page.locator("#crop").bounding_box()
    scale = min(stage["width"] / WIDTH, stage["height"] / HEIGHT)
    middle_x, middle_y = stage["x"] + stage["width"] / 2, stage["y"] + stage["height"] / 2
    points = [(middle_x + (x - 0.5) * WIDTH * scale, middle_y + (y - 0.5) * HEIGHT * scale) for x, y in (start, end)]
    page.mouse.move(*points[0])
    page.mouse.down()
    page.mouse.move(*points[1], steps=2)
    page.mouse.up()


@pytest.mark.long
def test_the_frames_on_screen_become_the_first_and_the_last_exported_one(page: Page, out: Path) -> None:
    for keys, frame in (("[...", 23), ("i>..", 35), (",", 34)):
        page.keyboard.type(keys)
        expect(page.locator("#position")).to_contain_text(f"frame {frame - 20} ")
        assert on_screen(page) == frame
    page.keyboard.press("o")
    said(page, "trim to 0.300-1.500 s")
    assert exports(out) == [(0, 19), (23, 34), (40, 59)]
    expect(page.locator(".tile.open")).to_contain_text("trimmed to 1.2 s")
    thumbnail = Image.open(io.BytesIO(fetch(page.locator(".tile.open img").evaluate("image => image.src"))[2]))
    assert numbers_of([np.asarray(thumbnail.resize((WIDTH, HEIGHT)))]) == [29]
    page.keyboard.type(".i")
    said(page, "the in point must come before the out point")
    page.keyboard.press("v")
    expect(page.get_by_role("button", name="Exported")).to_have_attribute("aria-pressed", "true")
    assert shown(fetch(page.locator("#player").evaluate("video => video.src"))[2])[0] == list(range(23, 35))
    page.keyboard.press("Control+z")
    expect(page.locator("#range-words")).to_contain_text("in 3, out 19")
    page.locator("[data-side=start]").drag_to(page.locator("#track"))  # to its middle
    expect(page.locator(".tile.open")).to_contain_text(re.compile(r"trimmed to 1\.[01] s"))
    page.get_by_role("button", name="Reset").click()
    expect(page.locator(".tile.open")).not_to_contain_text("trimmed")
    assert exports(out) == [(0, 19), (20, 39), (40, 59)]


@pytest.mark.long
def test_clips_are_split_and_joined_and_each_step_is_undone(page: Page, out: Path) -> None:
    page.keyboard.type("[>s")
    expect(page.locator(".tile .origin span")).to_have_text(
        ["0:00 · 2.0 s", "0:02 · 1.0 s", "0:03 · 1.0 s", "0:04 · 2.0 s"]
    )
    page.keyboard.press("Shift+J")
    expect(page.locator("#range-words")).to_have_text("in 0, out 29 · 30 of 40 frames")
    expect(page.locator(".tile").first).to_have_class("tile open")
    expect(page.get_by_role("button", name="Join previous")).to_be_disabled()
    page.keyboard.type("]<")
    expect(page.locator("#position")).to_contain_text("frame 19 ")
    assert on_screen(page) == 19
    assert exports(out) == [(0, 29), (30, 39), (40, 59)]
    page.keyboard.press("Control+z")
    expect(page.locator(".tile")).to_have_count(4)
    page.locator(".frame").nth(2).click()  # the clip that the next undo takes away
    expect(page.locator("#range-words")).to_contain_text("in 10, out 19")
    page.keyboard.press("Control+z")
    expect(page.locator("#range-words")).to_contain_text("in 0, out 19")
    expect(page.locator(".tile")).to_have_count(3)
    assert exports(out) == [(0, 19), (20, 39), (40, 59)]


@pytest.mark.long
def test_a_rectangle_is_drawn_moved_and_resized(page: Page, out: Path) -> None:
    clip_id = page.locator(".tile.open").get_attribute("data-clip")
    page.keyboard.press("c")
    expect(page.locator("#crop")).to_be_visible()
    for start, end, words in (
        ((0.25, 0.5), (0.75, 1.1), "crop 0.25,0.5,0.75,1"),
        ((0.5, 0.75), (1.0, 0.75), "crop 0.5,0.5,1,1"),
        ((0.75, 0.5), (0.75, -0.1), "crop 0.5,0,1,1"),
    ):
        drag(page, start, end)
        said(page, words)
    assert shown(exported(out)[clip_id][0]) == (list(range(20, 40)), (64, 128))
    expect(page.locator(".tile.open")).to_contain_text("cropped to 64×96")
    expect(page.get_by_label("Verdict")).to_contain_text("Repaired (1)")
    for name in ("None", "Auto"):
        page.get_by_role("button", name=name).click()
        expect(page.get_by_role("button", name=name)).to_have_attribute("aria-pressed", "true")
    assert shown(exported(out)[clip_id][0])[1] == (0, 128)


def test_the_next_clips_video_is_served_though_a_crop_has_changed_the_dataset(page: Page, out: Path) -> None:
    clips = clipmill.open(out)
    video = page.locator("#player").evaluate("video => video.src")
    clips.crop_clip(clips[0].clip_id, (0, 0, 1, 0.8))
    status, _, body = fetch(video)
    assert (status, shown(body)[0]) == (200, list(range(20, 40)))


@pytest.mark.long
def test_a_rectangle_starts_at_the_frames_edge_and_keeps_a_locked_shape(page: Page) -> None:
    page.keyboard.press("c")
    expect(page.locator("#crop")).to_be_visible()
    for start, end, words in (
        ((-0.01, -0.01), (0.5, 0.5), "crop 0,0,0.5,0.5"),
        ((1.0, 0.25), (0.25, 0.75), "crop 0.25,0.25,1,0.75"),
        ((0.0, 0.25), (0.25, 0.25), "crop 0.25,0,1,1"),
    ):
        drag(page, start, end)
        said(page, words)
        page.keyboard.press("Control+z")
        expect(page.get_by_role("button", name="Auto")).to_have_attribute("aria-pressed", "true")
        wait_in_browse(page, "!order.steps.length")
    page.get_by_label("Aspect ratio").select_option("1:1")
    said(page, "crop 0.125,0,0.875,1")
    drag(page, (0.875, 1.0), (0.5, 0.25))
    expect(page.locator(".tile.open")).to_contain_text("cropped to 48×48")


def test_the_bar_shows_the_stored_frames_and_the_audio(page: Page) -> None:
    page.locator("#filmstrip img").first.wait_for()
    urls = page.locator("#filmstrip img").evaluate_all("images => images.map(image => image.src)")
    images = [Image.open(io.BytesIO(base64.b64decode(url.partition(",")[2]))) for url in urls]
    numbers = numbers_of([np.asarray(image.resize((WIDTH, HEIGHT))) for image in images])
    assert len(numbers) > 8
    assert np.allclose(numbers, np.linspace(20, 40, len(numbers), endpoint=False), atol=0.51)
    bars = re.findall(r"M(\d+) \S+?h1V(\S+?)h", page.locator("#waveform path").get_attribute("d"))
    assert {int(x) * 20 // len(bars) for x, height in bars if float(height) > 0.5} == {0, 5, 10, 15}  # the beeps


def press(page: Page, keys: str) -> None:
    for key in keys.split():
        page.keyboard.press(key)


@pytest.mark.long
def test_with_latency_each_correction_reaches_the_clip_that_it_would_reach_at_once(page: Page, out: Path) -> None:
    network = Network(page)
    network.delay()
    press(page, "ArrowLeft [ . . i ] , o")
    press(page, "ArrowRight [ > s ArrowRight [ . i")  # the last three are for the part that the split makes
    press(page, "j Control+z ArrowRight v v p p m c ] < o")
    network.restore()
    assert exports(out) == [(2, 18), (20, 29), (31, 39), (40, 49)]
    network.delay()
    press(page, "Shift+J Enter")
    page.keyboard.type("Joined.\n")
    network.restore()
    assert exports(out) == [(2, 18), (20, 29), (31, 49)]
    assert [clip.caption for clip in clipmill.open(out)] == [None, None, "Joined."]


@pytest.mark.long
def test_a_failed_correction_is_listed_and_the_keys_that_counted_on_it_do_nothing(page: Page, out: Path) -> None:
    network = Network(page)
    network.restore(failing=("edit",))
    press(page, "[ . i ] , o")
    expect(page.locator("#failures li")).to_contain_text(["trim of numbered.mp4 at 0:02: the store is away"] * 2)
    expect(page.locator("#range-words")).to_contain_text("in 0, out 19")
    for keys, kind in (("[ > s", "edit"), ("j", "edit"), ("Shift+J", "edit"), ("ArrowLeft i", "footage")):
        network.delay(kind)
        press(page, f"{keys} ArrowRight d")
        network.restore(failing=(kind,))
        page.keyboard.type("sd")
        expect(page.get_by_label("Keys that were not applied")).to_have_value("dsd")
        page.keyboard.press("Escape")
    expect(page.locator("#failures li")).to_contain_text(["trim", "trim", "split", "join", "join"])
    assert exports(out) == [(0, 19), (20, 39), (40, 59)]


@pytest.mark.long
def test_a_correction_of_a_clip_that_was_changed_elsewhere_is_refused(page: Page, out: Path) -> None:
    page.keyboard.type("[.")
    expect(page.locator("#position")).to_contain_text("frame 1 ")
    clips = clipmill.open(out)
    clips.join_clips(clips[1].clip_id, clips[2].clip_id)
    page.keyboard.press("i")
    said(page, "out of date")
    expect(page.locator(".tile")).to_have_count(2)
    assert exports(out) == [(0, 19), (20, 59)]


@pytest.mark.long
def test_only_kept_clips_are_captioned_and_corrected_ones_are_scored_again(page: Page, out: Path) -> None:
    page.get_by_role("button", name="Caption them").click()
    expect(page.get_by_role("dialog")).to_contain_text("This dataset has no captioner")
    page.get_by_role("button", name="Cancel").click()
    page.get_by_role("button", name="Drop", exact=True).click()
    expect(page.locator("#uncaptioned")).to_contain_text("2 kept without a caption")
    page.locator(".frame").first.click()
    expect(page.get_by_role("button", name="Join previous")).to_be_disabled()
    page.keyboard.type("[..i")
    expect(page.locator("#stale")).to_contain_text("1 corrected since scoring")
    seen = threading.Event()

    def answer(body: object) -> chat_server.Reply:
        if len(chat.asked) > 1:  # the first request only tries the server
            seen.wait(WAIT_MS / 1000)
        return chat_server.said("Stripes flicker above a red gradient.")

    with chat_server.serving(chat_server.ChatServer(answer)) as chat:
        spec = yaml.safe_load((out / "job.yaml").read_text())
        spec["models"] = {
            "roles": {"caption_short": "chat"},
            "chat": {"base_url": chat.url, "model": chat_server.MODEL},
        }
        (out / "job.yaml").write_text(yaml.safe_dump(spec))
        page.get_by_role("button", name="Caption them").click()
        expect(page.locator("#scoring")).to_contain_text(re.compile(r"Captioning: \d of 2 clips"), timeout=3 * WAIT_MS)
        refused = page.request.post(page.url.partition("?")[0] + "/scoring", data={"action": "short"})
        assert "captioning is still running" in refused.json()["detail"]
        seen.set()
        expect(page.locator("#toast")).to_contain_text("captioning has finished", timeout=3 * WAIT_MS)
    caption = "Stripes flicker above a red gradient."
    expect(page.locator(".tile .caption")).to_have_text([caption, "", caption])
    expect(page.locator(".offer:visible")).to_have_count(0)


@pytest.mark.long
def test_a_scoring_job_that_fails_says_why(page: Page, out: Path) -> None:
    page.keyboard.type("[..i")
    (out / "job.yaml").write_text((out / "job.yaml").read_text() + "colour: red\n")
    page.get_by_role("button", name="Score again").wait_for()
    reloads = []
    page.route("**/browse/clips?*request_id*", lambda route: reloads.append(route), times=1)
    page.get_by_role("button", name="Score again").click()
    expect(page.locator("#toast")).to_contain_text(re.compile("scoring failed: .*colour"))
    page.wait_for_timeout(1000)  # so long a reload would be announced, in the message's place
    reloads[0].continue_()
    expect(page.locator("#toast")).to_contain_text("scoring failed")
    assert page.evaluate("document.onpointermove !== null"), "the message waits until somebody is there"
    expect(page.get_by_role("button", name="Score again")).to_be_visible()


def test_each_filter_is_a_verdict_of_its_own(laptop: Page, address: str) -> None:
    rules = '{"graphics":{"max":-1},"title_card":{"max":-1}}'
    laptop.goto(f"{address}/d/template/browse?rules={rules}")
    options = laptop.get_by_label("Verdict").locator("option")
    expect(options).to_have_text(["Kept and dropped", "Dropped (3)", "Flat graphics (3)", "Title card (3)"])


@pytest.mark.long
def test_an_automatic_trim_is_shown_and_can_be_changed(laptop: Page, address: str, out: Path) -> None:
    whole = {f"{box}_{side}": float(side in ("right", "bottom")) for box in ("crop", "clean") for side in SIDES}
    trim = {"clean_start_frame": 5, "clean_end_frame": 20, "clean_start_s": 0.5, "clean_end_s": 2.0}
    (path,) = out.glob("clips/*.parquet")
    table = pq.read_table(path)
    rows = [row | whole | dict.fromkeys(trim) | {"picture_area": 1.0, "crop_area": 1.0} for row in table.to_pylist()]
    rows[1] |= trim | {"clean_reason": "an overlay"}
    pq.write_table(pa.Table.from_pylist(rows, table.schema), path)
    clipmill.open(out).filter({"crop": "auto"}).save("default")
    laptop.goto(f"{address}/d/{out.name}/browse")
    laptop.locator(".frame").nth(1).click()
    expect(laptop.locator("#range-words")).to_have_text("in 5, out 19 · 15 of 20 frames · without an overlay")
    laptop.keyboard.press("[")
    assert on_screen(laptop) == 25
    assert exports(out) == [(0, 19), (25, 39), (40, 59)]
    laptop.locator("#untrim").click()
    expect(laptop.locator("#range-words")).to_have_text("in 0, out 19 · 20 of 20 frames")
    assert exports(out) == [(0, 19), (20, 39), (40, 59)]

"""The page "Export for a trainer" shows the pixels and captions that the files get, and its command writes the same."""

import base64
import html
import io
import json
import re
import shlex
import tarfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from click.testing import CliRunner
from fastapi import FastAPI
from PIL import Image
from playwright.sync_api import Browser, Page, expect
from starlette.testclient import TestClient

import clipmill
from pipelines.commands.main import main
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from pipelines.dashboard.export import _preview
from pipelines.dashboard.export.routes import export_routes
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import export_for
from tests.pipelines.dashboard.pages import WAIT_MS, serving_app, watched
from tests.pipelines.export.long_clips import long_dataset

FRAME_AT = """async (video, seconds) => {
    while (video.readyState < 2) await new Promise((resolve) => setTimeout(resolve, 20));
    const wasPlaying = !video.paused;
    video.pause();
    video.currentTime = seconds;
    // The event "seeked" may be that of the loop, and may come before the new frame.
    let frame;
    for (let tries = 0; tries < 500; tries++) {
        await new Promise((resolve) => setTimeout(resolve, 20));
        if (video.seeking) continue;
        frame?.close();
        frame = new VideoFrame(video);
        if (Math.abs(frame.timestamp / 1e6 - seconds) < 1 / 16) break;
    }
    const canvas = document.createElement("canvas");
    [canvas.width, canvas.height] = [video.videoWidth, video.videoHeight];
    canvas.getContext("2d").drawImage(frame, 0, 0);
    frame.close();
    return [canvas.toDataURL().split(",")[1], video.duration, wasPlaying];
}"""


@pytest.fixture
def dataset(tmp_path: Path) -> Path:
    return long_dataset(tmp_path / "data")


def app_of(dataset: Path, runs_jobs: bool = True) -> FastAPI:
    app, registry = FastAPI(), Registry([str(dataset)])
    app.include_router(routes(registry))
    app.include_router(browse_routes(registry, "", "", runs_jobs))
    app.include_router(export_routes(registry, "", "", runs_jobs))
    return app


@pytest.fixture
def page(one_browser: Browser, dataset: Path) -> Iterator[Page]:
    context = one_browser.new_context(viewport={"width": 1366, "height": 768})
    context.set_default_timeout(WAIT_MS)
    with serving_app(app_of(dataset)) as address, watched(context.new_page(), address) as found:
        found.goto(f"{address}/d/data/export")
        yield found
        context.close()


@pytest.fixture
def http(dataset: Path) -> TestClient:
    return TestClient(app_of(dataset), "http://testserver/d/data/export", client=("127.0.0.1", 1))


def expect_clips(page: Page, clips: int) -> None:
    expect(page.get_by_role("button", name=f"Write {clips} files")).to_be_enabled()
    expect(page.locator(".piece")).to_have_count(clips)


def write(page: Page) -> None:
    page.locator("#write").click()
    expect(page.locator("#outcome")).to_contain_text("Next: give --dataset_config")


def contents(folder: Path) -> dict[str, bytes]:
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.glob("*x*x*/*")}


def frames_of(path: Path) -> list[np.ndarray]:
    with av.open(path) as video:
        return [frame.to_ndarray(format="rgb24").astype(int) for frame in video.decode(video=0)]


@pytest.mark.long
def test_every_piece_plays_with_the_pixels_length_and_caption_of_its_file(page: Page, dataset: Path) -> None:
    clips = clipmill.open(dataset)
    clips.crop_clip(next(clip.clip_id for clip in clips if clip.duration_s == 3), (0.1, 0, 0.7, 1))
    page.get_by_role("textbox", name="Trigger word").fill("ohwx")
    page.get_by_role("textbox", name="Frames").fill("33,81")
    expect_clips(page, 4)
    page.get_by_role("link", name="Edit").first.click()
    page.get_by_label("Caption", exact=True).fill("clip <b>9</b>")
    page.get_by_role("link", name="Export for a trainer").click()  # saves it, and finds the form as it was left
    expect(page.locator(".text").first).to_have_text("ohwx, clip <b>9</b>")
    expect(page.locator("#total")).to_contain_text("4 files from 2 clips")
    expect(page.locator(".notes")).to_contain_text("Check that the captions still fit")
    expect(page.locator(".format").nth(1)).to_contain_text("At 5.")  # beside a long name, it would be cut off
    folder, shown = dataset / "exports/default/musubi-tuner-wan", {}
    for piece in page.locator(".piece").all():
        last = int(re.findall(r"(\d+) frames", piece.inner_text())[0]) - 1
        seen = {number: piece.locator("video").evaluate(FRAME_AT, (number + 0.5) / 16) for number in (0, last)}
        assert seen[0][2], "it was not playing"
        shown[piece.get_attribute("data-file")] = seen, piece.locator(".text").inner_text()
    assert not folder.exists()

    write(page)
    assert set(contents(folder)) == {f"{name}.{suffix}" for name in shown for suffix in ("mp4", "txt")}
    assert {name.partition("/")[0] for name in shown} == {"176x96x81", "176x96x33", "112x96x33"}
    for name, (seen, caption) in shown.items():
        frames = frames_of(folder / f"{name}.mp4")
        assert (folder / f"{name}.txt").read_text() == caption
        assert re.fullmatch(r"ohwx, clip <b>\d</b>", caption)
        for number, (png, duration_s, _) in seen.items():
            pixels = np.asarray(Image.open(io.BytesIO(base64.b64decode(png))).convert("RGB"))
            errors = [np.abs(frame - pixels).mean() for frame in frames]
            assert duration_s == pytest.approx(len(frames) / 16, abs=0.01)
            assert np.argmin(errors) == number
            assert errors[number] < 6  # the browser and FFmpeg interpolate chroma differently


@pytest.mark.long
def test_fixes_and_drops_change_the_export_and_the_command_writes_the_same(page: Page, tmp_path: Path) -> None:
    page.get_by_role("textbox", name="Folder").fill(str(tmp_path / "my set"))
    page.get_by_label("Template").fill("{caption}, it's {duration_s:.0f} s")
    page.get_by_role("textbox", name="Frames").fill("33,81")
    expect_clips(page, 5)
    expect(page.locator(".left-out")).to_contain_text("Left out: 1 clip (1.2 s), shorter than 33 frames")
    page.get_by_role("button", name="Add a length of 17 frames").click()
    expect_clips(page, 6)
    expect(page.locator(".left-out")).to_have_count(0)
    second_long_piece = page.locator(".piece", has_text="81 frames").nth(1).get_by_role("button", name="Drop")
    second_long_piece.click()
    expect_clips(page, 5)
    page.get_by_role("button", name="Undo").click()
    expect_clips(page, 6)
    second_long_piece.click()
    expect_clips(page, 5)
    page.reload()
    expect_clips(page, 5)
    write(page)

    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert download.value.suggested_filename == "data-my set.tar"
    written = contents(tmp_path / "my set")
    assert sum("x81/" in name for name in written) == 2  # one video, and its caption
    *command, folder = shlex.split(page.locator("#command code").text_content())
    assert folder == str(tmp_path / "my set")
    result = CliRunner().invoke(main, [*command[1:], str(tmp_path / "again")])
    assert result.exit_code == 0, result.output
    assert contents(tmp_path / "again") == written


@pytest.mark.long
def test_another_browser_shows_and_downloads_what_was_written(page: Page, one_browser: Browser, dataset: Path) -> None:
    page.get_by_role("textbox", name="Trigger word").fill("ohwx")
    choose_small_pieces(page)
    expect(page.locator("#effect")).to_have_text("For musubi-tuner, wan, with the trigger word “ohwx”.")
    write(page)
    address = page.url.partition("?")[0]
    with one_browser.new_context() as context:
        context.set_default_timeout(WAIT_MS)
        other = context.new_page()
        other.goto(address)
        trigger = other.get_by_role("textbox", name="Trigger word")
        expect(trigger).to_have_value("ohwx")
        expect(other.get_by_role("textbox", name="Size")).to_have_value("128x64")
        assert downloaded(other) == shown_captions(page)

        other.goto(f"{address}?frames=33")  # a link holds all choices
        expect(other.locator("#effect")).to_contain_text("without a trigger word. The written captions lose “ohwx”.")
        other.get_by_role("button", name="Show the written export").click()
        expect(trigger).to_have_value("ohwx")
        expect(other.get_by_role("link", name="Download")).to_be_visible()

        clipmill.open(dataset).decide({}, "second")
        other.goto(f"{address}?decision=second")
        expect(trigger).to_have_value("ohwx")


def test_a_refusal_marks_its_field_and_names_no_option(page: Page) -> None:
    for name, value, label in (
        ("template", "{nothing}", "Template"),
        ("frames", "34", "Frames"),
        ("frames", "997", "Frames"),
    ):
        page.locator(f"[name={name}]").fill(value)
        expect(page.locator("#summary p")).to_have_text(re.compile(f"^{label}: .*{value}"))
        expect(page.locator("#summary")).not_to_contain_text("--")
        expect(page.locator("[aria-invalid]")).to_have_attribute("name", name)
        page.locator(f"[name={name}]").fill("")
    expect(page.locator("[aria-invalid]")).to_have_count(0)


def test_a_running_job_is_pointed_out_and_the_plan_is_renewed_at_its_end(page: Page, dataset: Path) -> None:
    job = {"stage": "curating", "sources": 12, "sources_done": 5, "failed": 0, "clips": 4, "waiting": 7, "next": []}
    job |= {"video_s": 90.0, "elapsed_s": 30.0, "left_s": 40.0, "written": time.time() + 3600}
    (dataset / "progress.json").write_text(json.dumps(job))
    page.reload()
    expect(page.locator("#job")).to_contain_text("still running (5 of 12 videos done")
    expect(page.locator("#summary")).to_contain_text("no caption. Generate captions")
    expect(page.locator("#summary")).not_to_contain_text("clipmill score")
    with page.expect_request(re.compile("export/plan")):
        (dataset / "progress.json").unlink()
    expect(page.locator("#job")).to_be_hidden()


def written(http: TestClient, **choices: Any) -> dict[str, Any]:
    key = http.get("plan", params=choices).json()["key"]
    status = http.post("write", params=choices, json={"key": key}).json()
    while status.get("running"):
        time.sleep(0.05)
        status = http.get("write").json()
    return status


@pytest.mark.long
def test_a_caption_that_was_edited_in_the_folder_is_the_one_shown(http: TestClient, dataset: Path) -> None:
    assert not written(http, frames="81")["failed"]
    folder = dataset / "exports/default/musubi-tuner-wan"
    min(folder.glob("*/*.txt")).write_text("my own words\n")
    for frames in ("81", "65"):
        key = http.get("plan", params={"frames": frames}).json()["key"]
        shown = http.get("tiles", params={"key": key}).json()["html"].count("my own words")
        written(http, frames=frames)
        assert shown == sum("my own words" in path.read_text() for path in folder.glob(f"*x{frames}/*.txt")) > 0


@pytest.mark.parametrize("trainer", sorted(TRAINERS))
def test_a_downloaded_export_names_its_files_from_where_it_is_unpacked(
    http: TestClient, dataset: Path, tmp_path: Path, trainer: str
) -> None:
    choices = {"trainer": trainer} | ({} if trainer == "folder" else {"frames": "33", "size": "128x64"})
    assert not written(http, **choices)["failed"]
    plan = http.get("plan", params=choices).json()
    folder, name = Path(plan["folder"]), f"data-{Path(plan['folder']).name}"
    (folder / "cache").mkdir()
    (folder / "cache/latents").write_bytes(b"of a trainer that ran on the server")
    answer = http.get("archive", params=choices)
    assert int(answer.headers["content-length"]) == len(answer.content)
    assert str(dataset).encode() not in answer.content
    with tarfile.open(fileobj=io.BytesIO(answer.content)) as tar:
        tar.extractall(tmp_path / "home")

    unpacked = tmp_path / "home" / name
    wanted = {path.relative_to(folder) for path in folder.rglob("[!.]*") if path.is_file()} - {Path("cache/latents")}
    assert {path.relative_to(unpacked) for path in unpacked.rglob("*") if path.is_file()} == wanted
    for path in wanted:
        assert (unpacked / path).read_bytes() == (folder / path).read_bytes().replace(bytes(folder), name.encode())
    assert name in plan["afterUnpacking"]
    assert str(dataset) not in plan["afterUnpacking"]


def test_only_an_export_that_is_whole_and_allowed_is_downloaded(http: TestClient, dataset: Path) -> None:
    choices = {"frames": "33", "size": "128x64"}
    assert not http.get("plan", params=choices).json()["isWritten"]
    assert "write it first" in http.get("archive", params=choices).text
    written(http, **choices)
    assert http.get("plan", params=choices).json()["isWritten"]
    assert not http.get("plan", params=choices | {"trigger": "ohwx"}).json()["isWritten"]
    clip_id = min(dataset.glob("exports/*/*/*/*.mp4")).name.partition("-")[0]
    (dataset / "removed.jsonl").write_text(json.dumps({"clip_ids": [clip_id]}))
    assert "added, removed or scored since; write it first" in http.get("archive", params=choices).text


def downloaded(page: Page) -> dict[str, str]:
    """The captions in the archive, by the name of their video."""
    with page.expect_download() as started:
        page.get_by_role("link", name="Download").click()
    with tarfile.open(started.value.path()) as tar:
        texts = {each.name.partition("/")[2]: each for each in tar if each.name.endswith(".txt")}
        return {name.removesuffix(".txt"): tar.extractfile(each).read().decode() for name, each in texts.items()}


def shown_captions(page: Page) -> dict[str, str]:
    pieces = page.locator(".piece").all()
    return {piece.get_attribute("data-file"): piece.locator(".text").inner_text() for piece in pieces}


def choose_small_pieces(page: Page) -> None:
    page.get_by_role("textbox", name="Frames").fill("33")
    page.get_by_role("textbox", name="Size").fill("128x64")
    expect(page.locator(".piece .format").first).to_contain_text(re.compile(r"×(64|48|32), 33 frames"))
    expect(page.locator("#write")).to_be_enabled()


@pytest.mark.long
@pytest.mark.parametrize("change", ["drop", "trigger"])
def test_what_changes_during_the_writing_is_not_downloaded(page: Page, monkeypatch, change: str) -> None:
    def held_up(*arguments):
        may_write.wait(60)
        return export_for(*arguments)

    may_write = threading.Event()
    monkeypatch.setattr("pipelines.dashboard.export.routes.export_for", held_up)
    choose_small_pieces(page)
    before = shown_captions(page)
    page.locator("#write").click()
    expect(page.locator("#writing")).to_be_visible()
    if change == "drop":
        page.get_by_role("button", name="Drop").first.click()
        expect(page.locator(".piece")).to_have_count(len(before) - 1)
    else:
        page.get_by_role("textbox", name="Trigger word").fill("ohwx")
        expect(page.locator(".piece .text").first).to_contain_text("ohwx")
    may_write.set()
    expect(page.locator("#stale")).to_contain_text("is not what this page shows")
    expect(page.locator("#download")).to_be_hidden()
    expect(page.get_by_text("Next:")).to_be_hidden()
    write(page)
    assert downloaded(page) == shown_captions(page) != before


@pytest.mark.long
def test_a_change_in_another_tab_stops_the_download(page: Page, dataset: Path) -> None:
    choose_small_pieces(page)
    write(page)
    link = page.get_by_role("link", name="Download")
    expect(link).to_be_visible()
    clips = clipmill.open(dataset)
    clips.set_captions({clip.clip_id: "a corrected caption" for clip in clips})
    link.click()
    expect(page.locator("#toast")).to_contain_text("Nothing was downloaded")
    expect(page.locator("#stale")).to_contain_text("clips were edited since")


@pytest.mark.long
def test_each_split_has_its_own_folder_and_download(page: Page, dataset: Path) -> None:
    clips = clipmill.open(dataset)
    clips.set_captions({clip.clip_id: "a pattern" for clip in clips})
    clips.decide({"validation_split": {"videos": 1}})
    page.reload()
    choose_small_pieces(page)
    write(page)
    train = downloaded(page)
    page.get_by_text("More options").click()
    page.get_by_label("Split").select_option("validation")
    expect(page.locator("#download")).to_be_hidden()
    write(page)
    assert downloaded(page).keys().isdisjoint(train)
    page.get_by_label("Split").select_option("train")
    assert downloaded(page) == train


def test_among_many_clips_edit_opens_those_of_one_video(http: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_preview, "_FOUND_IN_BROWSE", 3)
    tiles = http.get("tiles", params={"key": http.get("plan").json()["key"]}).json()["html"]
    query = html.unescape(re.findall(r'browse\?(.*?)">Edit', tiles)[-1])
    (shown,) = http.get(f"http://testserver/d/data/browse/clips?{query}").json()["clips"]
    assert f"clip={shown['id']}" in query


def test_nothing_is_written_or_dropped_that_was_not_shown(http: TestClient, dataset: Path) -> None:
    key = http.get("plan").json()["key"]
    file = re.findall('data-file="(.*?)"', http.get("tiles", params={"key": key}).json()["html"])[0]
    clipmill.open(dataset).crop_clip(file.partition("/")[2].partition("-")[0], (0, 0, 0.5, 1))
    assert http.post("write", json={"key": key}).status_code == 409
    assert http.post("drop", json={"file": file}).status_code == 409
    assert not (dataset / "exports").exists()


def test_a_file_as_the_folder_and_a_size_that_no_clip_can_have_are_refused(page: Page, dataset: Path) -> None:
    page.locator("[name=size]").fill("1X1")
    expect(page.locator("#summary")).to_contain_text("takes at least 16x16")
    page.locator("[name=size]").fill("")
    page.locator("[name=folder]").fill(f"{dataset}/job.yaml/set")
    expect(page.locator("#summary")).to_contain_text("job.yaml is a file: name a folder")
    expect(page.locator("#write")).to_be_disabled()


def test_bad_choices_are_named(http: TestClient, dataset: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    problems = {
        "Frames: ": {"frames": "33,long"},
        "try 33 or 37": {"frames": "34"},
        "Size: give width": {"size": "big"},
        "Size: give the width": {"sizes": "exact"},
        "Trainer: ": {"trainer": "other"},
        "does not train": {"model": "other"},
        "Captions: ": {"caption": "list.csv"},
        "there is no {nothing}": {"template": "{nothing}"},
        "holds other files": {"folder": str(dataset)},
        "Folder: give a path": {"folder": "memory://set"},
        "missing": {"decision": "missing"},
        "have no captions yet": {"caption": "long"},
    }
    for said, choices in problems.items():
        answer = http.get("plan", params=choices).json()
        assert said in answer["summary"]
        assert "key" not in answer
        assert " --" not in answer["summary"]
    monkeypatch.setattr(_preview, "_MOST_CLIPS", 3)
    answer = http.get("plan").json()
    assert "previews up to 3" in answer["summary"]
    assert answer["command"].endswith("-o FOLDER")


@pytest.mark.parametrize(("runs_jobs", "host"), [(False, "127.0.0.1"), (True, "192.0.2.1")])
def test_only_a_person_at_the_machine_chooses_the_folder(
    dataset: Path, tmp_path: Path, runs_jobs: bool, host: str
) -> None:
    http = TestClient(app_of(dataset, runs_jobs), "http://testserver/d/data/export", client=(host, 1))
    answer = http.post("write", params={"folder": str(tmp_path / "elsewhere")}, json={"key": ""})
    assert (answer.status_code, "only into the dataset" in answer.text) == (400, True)
    assert http.get("plan").json()["folder"].startswith(str(dataset))

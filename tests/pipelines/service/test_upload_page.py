"""The page Jobs in a browser: chosen files with their captions, starting and resuming an upload, and a job's row."""

import io
import random
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from PIL import Image
from playwright.sync_api import Browser, Locator, Page, expect

import clipmill
from curation.source import failed_row
from pipelines.api.whole_job import curate as curate_job
from pipelines.catalog.dataset import Dataset
from pipelines.store.commit import Committer
from tests.media import Shot, make_film
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.service.service_thread import serving
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_only_a_browser import SCREENSHOTS
from tests.pipelines.service.test_upload_captions import captions_in, run_job, upload, videos
from tests.pipelines.service.test_uploads import begin

PATIENCE_MS = 30_000


class Served(NamedTuple):
    service: Service
    url: str


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    service = Service(tmp_path_factory.mktemp("uploads"), FakeRay(fate="RUNNING", cpus=100))
    exported_job(service)
    with serving(service.jobs, None) as url:
        yield Served(service, url)


@pytest.fixture
def page(served: Served, browser: Browser, request: pytest.FixtureRequest) -> Iterator[Page]:
    page, faults = browser.new_page(), []
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.goto(f"{served.url}/jobs")
    yield page
    page.screenshot(path=SCREENSHOTS / f"uploads/{request.node.name}.png", full_page=True)
    page.close()
    for job in served.service.jobs.list():
        if job.record.ended is None:
            served.service.jobs.cancel(job.record.id)
    assert not faults


def choose(form: Locator, files: dict[str, bytes]) -> None:
    chosen = [{"name": name, "mimeType": "", "buffer": data} for name, data in files.items()]
    form.locator("input[multiple]").set_input_files(chosen)


def new_job(page: Page, name: str, files: dict[str, bytes]) -> Locator:
    """Fill in the form, and return its button."""
    page.get_by_text("New job").click()
    choose(page.locator("#submit"), files)
    page.locator("[name='output']").fill(name)
    page.locator("[name='scores.text.implementation']").select_option("off", force=True)
    return page.get_by_role("button", name="Submit")


def shows(where: Locator, *texts: str) -> None:
    for text in texts:
        expect(where).to_contain_text(text, timeout=PATIENCE_MS)


def listed(form: Locator) -> dict[str, str]:
    form.locator(".chosen tbody tr").first.wait_for()
    rows = (text.split("\t") for text in form.locator(".chosen tbody tr").all_inner_texts())
    return {name: said for name, _, said in rows}


def test_the_list_shows_the_captions_that_arrive_and_why_others_do_not(served, page):
    photo = io.BytesIO()
    Image.frombytes("RGB", (700, 700), random.Random(0).randbytes(3 * 700 * 700)).save(photo, "PNG")  # over 1 MiB
    files = videos("a.mp4", "b.mp4", "c1.mp4", "d.mp4") | {
        "new_captions.csv": b"file_name,caption\na.mp4,a <b>cat</b>\ndd.mp4,a dog\n",
        "metadata (1).csv": b"video;prompt\nb;a bird\n",
        "c1.TXT": "a café".encode("utf-16"),
        "described.csv": b"video,description\nd.mp4,a dog\n",
        "headless.csv": b"d.mp4,a dog\n",
        "named.csv": b"name,caption\nd.mp4,a dog\n",
        "stray.txt": b"nobody's",
        "more.zip": b"PK",
        "p.png": photo.getvalue(),
        "p.TXT": b"noise",
    }
    submit = new_job(page, "listed", files)
    header = "its first line should read like file_name,caption"
    assert listed(page.locator("#submit")) == {
        "a.mp4": "a <b>cat</b>",
        "b.mp4": "a bird",
        "c1.mp4": "a café",
        "d.mp4": "no caption",
        "p.png": "noise",
        "metadata (1).csv": "describes 1 video",
        "new_captions.csv": "1 row names no video: dd.mp4",
        "described.csv": f"no column called caption has a text; {header}",
        "headless.csv": f"no column called caption has a text; {header}",
        "named.csv": f"no column names the videos; {header}",
        "stray.txt": "no uploaded video or photo has this name",
        "more.zip": "left out: it is neither a video nor a file of captions, and archives are not unpacked",
    }
    page.screenshot(path=SCREENSHOTS / "uploads/listed.png", full_page=True)
    submit.click()
    row = page.locator("[data-job=listed]")
    shows(row, "Left out named.csv: no column names", "new_captions.csv: 1 row names no video: dd.mp4", "1 photo")
    page.reload()
    shows(row, "described.csv: no column called caption has a text")
    captions = captions_in(served.service.folder / "data/listed/uploads")
    assert captions == {"a.mp4": "a <b>cat</b>", "b.mp4": "a bird", "c1.mp4": "a café", "d.mp4": None}


def test_captions_alone_correct_those_of_the_dataset(served, page):
    folder = begin(served.service)
    served.service.jobs.pause("the test")
    upload(served.service, videos("a.mp4", "b.mp4") | {"metadata.csv": b"file_name,caption\na.mp4,a cat\nb.mp4,a bird"})
    run_job(served.service)
    served.service.jobs.unpause("the test")
    row = page.locator("[data-job=phone]")
    row.get_by_role("button", name="Add videos").click()
    choose(row, {"a.txt": b"a lion", "captions.csv": b"file_name,caption\nb.mp4,an eagle\nb.mp4,an owl"})
    assert listed(row) == {
        "a.mp4": "a lion (replaces “a cat”)",
        "b.mp4": "an eagle (replaces “a bird”)",
        "captions.csv": "it has several rows for b.mp4; without time spans, only the first counts",
    }
    page.screenshot(path=SCREENSHOTS / "uploads/replaced.png", full_page=True)
    row.get_by_role("button", name="Add", exact=True).click()
    shows(row.locator(".state"), "running")
    assert captions_in(folder) == {"a.mp4": "a lion", "b.mp4": "an eagle"}


def test_an_archive_alone_leaves_no_job(served, page):
    new_job(page, "zipped", {"videos.zip": b"PK"}).click()
    shows(page.locator("#said"), "None of the files can be used", "archives are not unpacked")
    assert not (served.service.folder / "data/zipped").exists()


def test_a_wrong_name_is_refused_in_the_forms_words(served, page):
    new_job(page, "my films", videos("a.mp4")).click()
    expect(page.locator("#said")).to_have_text("Nothing was submitted. Correct Name.", timeout=PATIENCE_MS)
    shows(page.locator("#f-output-fault"), "'my films' is not a name")


def test_a_double_click_submits_once_and_a_search_does_not_hold_up_the_upload(served, page):
    posted = []
    page.on("request", lambda each: each.url.endswith("?upload=true") and posted.append(each.url))
    page.get_by_label("Search jobs").fill("another")
    with page.expect_response("**/inputs"):
        new_job(page, "twice", videos("a.mp4")).dblclick()
    page.get_by_label("Search jobs").fill("")
    shows(page.locator("[data-job=twice] .state"), "running")
    assert (len(posted), page.locator("#said").inner_text()) == (1, "")


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_resume_sends_the_rest_of_a_cancelled_upload(served, page, is_reloaded):
    name, held = f"cancelled-{is_reloaded}", []
    files = videos("a.mp4", "b.mp4", "c.mp4") | {"a.txt": b"a cat", "c.txt": b"a cow"}
    page.route("**/uploads?name=b.mp4", lambda route: held.append(route), times=1)
    new_job(page, name, files).click()
    row = page.locator(f"[data-job={name}]")
    shows(row, "file 2 of 5")
    row.get_by_role("button", name="Cancel").click()
    shows(row.locator(".state"), "cancelled")
    held[0].continue_()
    shows(row, "The upload was cancelled", "Its upload is unfinished")
    if is_reloaded:
        page.reload()
        row.get_by_role("button", name="Resume").click()
        choose(row, files)
        assert served.service.state(name) == "cancelled"
    row.get_by_role("button", name="Resume").click()
    shows(row.locator(".state"), "running")
    captions = captions_in(served.service.folder / f"data/{name}/uploads")
    assert captions == {"a.mp4": "a cat", "b.mp4": None, "c.mp4": "a cow"}


def test_a_row_follows_edits_and_names_failed_videos(served, page):
    root, row = served.service.folder / "data/corpus", page.locator("[data-job=corpus]")
    shows(row, "3 of 3 clips kept")
    committer = Committer(Dataset(root))
    committer.add(failed_row("/srv/videos/broken.mp4", "no_video_stream", "it has none"))
    committer.flush()
    clipmill.open(root)[:1].drop()
    shows(row, "2 of 3 clips kept", "1 video failed: no video stream (broken.mp4)")
    expect(row.get_by_role("link", name="Errors")).to_have_attribute("href", "/d/corpus/errors")


def test_a_broken_upload_is_replaced_or_removed_and_a_video_without_clips_is_counted(served, page, tmp_path):
    service, root = served.service, served.service.folder / "data/mended"
    make_film(tmp_path / "a.mp4", [Shot("bunny", 60)], size=(160, 90))
    make_film(tmp_path / "b.mp4", [Shot("bunny", 6)], size=(160, 90))
    good = {"a.mp4": (tmp_path / "a.mp4").read_bytes()}
    row = page.locator("[data-job=mended]")

    def curate():
        shows(row.locator(".state"), "running")
        with in_process():
            curate_job(service.ray.specs[-1], add=True)
        service.ray.set("mended", "SUCCEEDED", 0)
        shows(row.locator(".state"), "succeeded")

    def add(files):
        row.get_by_role("button", name="Add videos").click()
        choose(row, files)

    make_film(tmp_path / "c.mp4", [Shot("bikes.2", 60)], size=(160, 90))
    files = {name: (tmp_path / name).read_bytes() for name in ("b.mp4", "c.mp4")}
    new_job(page, "mended", files | {"a.mp4": good["a.mp4"][:2000], "d.mp4": b"no video at all"}).click()
    curate()
    shows(row, "2 videos failed", "1 video gave no clip")
    add(good | {"c.mp4": good["a.mp4"]})
    assert listed(row)["c.mp4"].startswith("left out: the dataset has another video of that name")
    row.get_by_role("button", name="Add", exact=True).click()
    curate()
    shows(row, "of 2 clips kept", "1 video failed")

    page.once("dialog", lambda dialog: dialog.accept())
    row.get_by_role("button", name="Remove broken uploads").click()
    shows(row, "3 of 3 videos done")
    expect(row).not_to_contain_text("failed:")
    assert sorted(path.name for path in (root / "uploads").iterdir()) == ["a.mp4", "b.mp4", "c.mp4"]


def test_a_row_says_that_ray_is_away_and_names_no_folder_of_the_server(served, page, monkeypatch):
    service, row = served.service, page.locator("[data-job=lost]")
    service.submit("lost")
    shows(row.locator(".state"), "running")
    with monkeypatch.context() as patch:
        patch.setattr(service.ray, "up", False)
        shows(row, "unknown", "It was running when Ray last answered")
    said = (
        f"clipmill: no source could be used (1 empty); what is finished is kept: see {service.folder}/data/lost/sources"
    )
    monkeypatch.setattr(service.ray, "last_words", said)
    service.ray.set("lost", "FAILED", 1)
    shows(row, "no source could be used", "the page Errors says why")
    assert str(service.folder) not in row.inner_text()

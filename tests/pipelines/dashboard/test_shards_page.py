"""The page of a dataset's shards."""

import io
import json
import re
import shutil
import tarfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from fastapi import FastAPI, Request
from playwright.sync_api import expect

import clipmill
from curation.dataset.versions import Hold, Versions
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.verdicts.stale import stale_words
from pipelines.dashboard.common import task
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry, Runs
from pipelines.dashboard.shards.routes import export_rows, shards_routes
from pipelines.export.shards.keys import Keys, record_keys
from pipelines.export.shards.write import export
from tests.pipelines.dashboard.pages import serving_app
from tests.pipelines.dashboard.written_runs import add_batch, write_run
from tests.pipelines.decisions import decide
from tests.pipelines.export.cropping import flawed_dataset
from tests.pipelines.export.long_clips import long_dataset
from tests.synthetic import make_dataset

ALL = {"height": {"min": 1}}


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    made = tmp_path_factory.mktemp("shards")
    decide(str(make_dataset(made / "template", clips=12)), ALL, "default")
    return made


@pytest.fixture(scope="module")
def run(tmp_path_factory) -> Path:
    return write_run(tmp_path_factory.mktemp("runs") / "first")


@pytest.fixture(scope="module")
def address(folder: Path, run: Path) -> Iterator[str]:
    """With what the service puts into a request."""
    app, datasets = FastAPI(), Registry(lambda: {each.name: str(each) for each in folder.iterdir()})

    @app.middleware("http")
    async def as_ada(request: Request, answer):
        request.scope.update(principal=SimpleNamespace(name="ada"), may_change="read-only" not in request.headers)
        return await answer(request)

    app.include_router(routes(datasets))
    app.include_router(shards_routes(datasets, Runs([str(run)]), "", "", "/jobs/{dataset}/train"))
    with serving_app(app) as found:
        yield found


def state(root: Path) -> tuple[str, str]:
    (row,) = export_rows(Dataset(root))
    return row.state, row.why


@pytest.mark.long
def test_shards_are_written_kept_and_released(laptop, address, out, run):
    versions = Versions(Dataset(out).storage, "default")
    laptop.goto(f"{address}/d/{out.name}/shards")
    expect(laptop.locator(".state")).to_have_text("not written")
    laptop.get_by_role("button", name="Write shards").click()
    expect(laptop.locator(".state")).to_have_text("current")
    expect(laptop.locator(".version")).to_contain_text(re.compile(f"{versions.newest()}.*12 clips", re.S))
    laptop.get_by_label("Name to keep").fill("Größe")
    laptop.get_by_role("button", name="Keep").click()
    expect(laptop.locator("#outcome")).to_contain_text("cannot name a version: use A-Z, a-z")
    laptop.get_by_label("Name to keep").fill("march")
    kept = []
    laptop.route("**/shards/keep", lambda route: kept.append(route.continue_()))
    laptop.get_by_role("button", name="Keep").dblclick()
    expect(laptop.locator(".version")).to_contain_text("kept as march by ada")
    assert len(kept) == 1
    train = laptop.locator(".version").get_by_role("link", name="Train")
    expect(train).to_have_attribute("href", f"/jobs/{out.name}/train?export=default&hold=march")

    versions.take(Hold("run-1", versions.newest(), "run", str(run)))
    add_batch(run, 1, {}, out)
    decide(str(out), {"motion.coarse": {"drop_lowest": "50%"}}, "default")
    laptop.reload()
    expect(laptop.locator(".state")).to_have_text("behind")
    expect(laptop.locator('a[href="/r/first"]')).to_have_count(2)
    laptop.get_by_role("button", name="Write shards").click()
    expect(laptop.locator(".version")).to_have_count(2)
    asked = []
    laptop.once("dialog", lambda dialog: asked.append(dialog.message) or dialog.dismiss())
    laptop.locator('[data-hold="run-1"]').click()
    laptop.once("dialog", lambda dialog: dialog.accept())
    laptop.locator('[data-hold="march"]').click()
    expect(laptop.locator("#outcome")).to_have_text("Released march.")
    assert "The training run first holds this version" in asked[0]
    assert versions.hold_names() == ["run-1"]


@pytest.mark.long
def test_the_validation_split_is_shown_and_stale_scores_get_a_button(laptop, address, out, monkeypatch):
    monkeypatch.setattr("pipelines.export.shards._plans.stale_words", lambda _, *rest: stale_words(1, *rest))
    laptop.goto(f"{address}/d/{out.name}/shards")
    whole = laptop.locator("[data-export='default']")
    expect(whole).to_contain_text("No clip is held out for validation.")
    held_out = decide(str(out), ALL | {"validation_split": {"fraction": "50%"}}, "split")
    clips = held_out["rules"]["validation_split"]["splits"]["validation"]["clips"]
    laptop.goto(f"{address}/d/{out.name}/shards")
    expect(laptop.locator("[data-export='split']")).to_contain_text(f"{clips} clips of")
    expect(whole).to_contain_text(f"{clips} clips of")
    whole.get_by_role("button", name="Write shards").click()
    offer = laptop.get_by_role("link", name="Update the scores")
    expect(offer).to_have_attribute("href", f"/d/{out.name}/browse?decision=default&offer=rescore")
    expect(laptop.locator("#outcome")).not_to_contain_text("clipmill score")


def test_header_crops_are_chosen_for_a_decision_that_crops(laptop, address, out):
    shutil.rmtree(out)
    decide(str(flawed_dataset(out)), {"crop": "auto"}, "default")
    laptop.goto(f"{address}/d/{out.name}/shards")
    laptop.get_by_label("Crop without encoding again").check()
    laptop.get_by_role("button", name="Write shards").click()
    expect(laptop.locator(".state")).to_have_text("current")
    expect(laptop.get_by_label("Crop without encoding again")).to_be_checked()
    assert json.loads((out / "shards/default/format.json").read_text())["all_sides"]


@pytest.mark.long
def test_no_download_names_a_folder_once_earlier_shards_are_renewed(laptop, address, out):
    record_keys(Dataset(out).storage, "default", Keys(has_whole_paths=True))
    export(str(out), "default")
    link = f"{address}/d/{out.name}"
    assert b"/films/" in httpx.get(f"{link}/shards/archive?export=default").content
    laptop.goto(f"{link}/shards")
    laptop.get_by_role("button", name="Renew").click()
    expect(laptop.get_by_role("button", name="Renew")).to_have_count(0)
    for path in ("shards/archive?export=default", "download.csv?decision=default"):
        content = httpx.get(f"{link}/{path}").content
        assert b"film 1.mp4" in content
        assert b"/films/" not in content
        assert str(out.parent).encode() not in content


def test_shards_are_not_written_beside_the_datasets_job(out, monkeypatch):
    monkeypatch.setattr(task, "read_job", lambda _: SimpleNamespace(running=True))
    with pytest.raises(DatasetError, match="still running"):
        task.Export(Dataset(out), "default").write()
    assert state(out)[0] == "not written"


@pytest.mark.long
def test_an_export_is_behind_whatever_has_changed_in_its_decision(out):
    first, second, *_ = clipmill.open(out)
    decide(str(out), {"clip_id": {"not_matches": [first.clip_id]}}, "default")
    export(str(out), "default")
    assert state(out) == ("current", "")
    decide(str(out), {"clip_id": {"not_matches": [second.clip_id]}}, "default")
    assert state(out) == ("behind", "The decision has changed since.")
    decide(str(out), ALL, "default")
    assert state(out) == ("behind", "The decision has changed since.")
    export(str(out), "default")
    decide(str(out), ALL, "default")
    assert state(out) == ("current", "")
    clipmill.open(out).set_captions({first.clip_id: "a dog"})
    assert state(out) == ("behind", "Clips were edited since.")
    export(str(out), "default")
    decide(str(out), ALL | {"validation_split": {"fraction": "30%"}}, "default")
    assert state(out) == ("behind", "The decision has changed since.")
    (out / "shards/default/index.json").unlink()
    assert state(out)[0] == "unfinished"
    export(str(out), "default")
    shutil.rmtree(out / "decisions")
    assert state(out)[0] == "no decision"


def test_shards_are_behind_a_new_column_but_not_behind_a_touched_file(out):
    export(str(out), "default")
    next(out.glob("clips/*.parquet")).touch()
    assert state(out) == ("current", "")
    clips = clipmill.open(out)
    clips.join({"clip_id": [clips[0].clip_id], "stars": [3]})
    assert state(out) == ("behind", "Clips were added, removed or scored since.")
    export(str(out), "default")
    assert state(out) == ("current", "")


def test_shards_are_current_after_a_takedown_and_unsaved_filters_are_pointed_out(laptop, address, out):
    export(str(out), "default")
    clipmill.remove(out, clipmill.open(out)[0].source_uri)
    assert state(out) == ("current", "")
    laptop.goto(f"{address}/d/{out.name}/shards?decision=default&rules=%7B%7D")
    expect(laptop.locator(".state")).to_have_text("current")
    expect(laptop.locator("main")).not_to_contain_text(re.compile("scored since|outdated"))
    expect(laptop.get_by_role("alert")).to_contain_text("not saved")


@pytest.mark.long
def test_a_trim_is_named_as_the_cause_and_its_note_lists_no_columns(laptop, address, folder):
    root = long_dataset(folder / "trimmed")
    export(str(root), "default")
    clips = clipmill.open(root)
    clips.trim_clip(max(clips, key=lambda clip: clip.duration_s).clip_id, end=2.0)
    laptop.goto(f"{address}/d/trimmed/shards")
    expect(laptop.locator(".why")).to_have_text("Clips were edited since.")
    laptop.get_by_role("button", name="Write shards").click()
    expect(laptop.locator("#outcome")).to_contain_text("1 clip has stale scores")
    expect(laptop.locator("#outcome")).not_to_contain_text("motion_coarse")


def test_shards_that_went_stale_behind_the_page_are_not_downloaded(laptop, address, out):
    export(str(out), "default", shard_clips=5)
    laptop.goto(f"{address}/d/{out.name}/shards")
    download = laptop.get_by_role("link", name="Download")
    expect(download).to_be_visible()
    dropped = clipmill.open(out)[:1]
    dropped.drop()
    assert httpx.get(f"{address}{download.get_attribute('href')}").status_code == 409
    download.click()
    expect(laptop.locator("#outcome")).to_contain_text("Nothing was downloaded")
    expect(download).to_have_count(0)
    laptop.get_by_role("button", name="Write shards").dblclick()
    with laptop.expect_download() as started:
        download.click()
    assert dropped[0].clip_id.encode() not in Path(started.value.path()).read_bytes()
    assert len(list(out.glob("shards/default/*.tar"))) == 3, "the page keeps the export's own limits"


def test_preparing_a_run_holds_out_a_video_once(address, out):
    link = f"{address}/d/{out.name}/shards"
    before = httpx.get(f"{link}/readiness").json()
    assert (before["state"], before["heldOut"]) == ("not written", 1)
    status = httpx.post(f"{link}/write", json={"export": "default", "hold_out": True, "codec": "h264"}).json()
    while "running" in status:
        time.sleep(0.05)
        status = httpx.get(f"{link}/task").json()
    after = httpx.get(f"{link}/readiness").json()
    assert (status["failed"], after["state"], after["heldOut"]) == (False, "current", 0)
    assert json.loads((out / "shards/default/validation/index.json").read_text())["clips"] > 0


def test_a_reader_changes_nothing_and_names_are_checked(address, out):
    export(str(out), "default")
    link, body = f"{address}/d/{out.name}/shards", {"export": "default", "hold": "march"}
    for action in ("write", "keep", "release", "stop"):
        assert httpx.post(f"{link}/{action}", json=body, headers={"read-only": "1"}).status_code == 403
    assert httpx.post(f"{link}/write", json={"export": "none"}).status_code == 404
    assert httpx.post(f"{link}/keep", json=body | {"export": "../default"}).status_code == 400
    assert httpx.post(f"{link}/release", json=body | {"hold": "../../shards/default"}).status_code == 400
    assert json.loads((out / "shards/default/index.json").read_text())["clips"] == 12
    assert not (out / "versions").exists()


def test_one_page_at_a_time_writes_an_export_and_can_stop_it(address, out, monkeypatch):
    def held_up(*arguments, **options):
        has_begun.set()
        may_continue.wait(60)
        return export(*arguments, **options)

    has_begun, may_continue = threading.Event(), threading.Event()
    monkeypatch.setattr(task, "export", held_up)
    link, body = f"{address}/d/{out.name}/shards", {"export": "default"}
    assert httpx.post(f"{link}/write", json=body).json()["running"]
    has_begun.wait(60)
    assert httpx.post(f"{link}/write", json=body).status_code == 409
    with pytest.raises(DatasetError, match="from another page"):
        task.Export(Dataset(out), "default").write()
    httpx.post(f"{link}/stop")
    may_continue.set()
    while "running" in (status := httpx.get(f"{link}/task").json()):
        pass
    assert "was stopped" in status["message"]


def test_the_newest_shards_are_downloaded_once_they_are_written(address, out):
    link, folder = f"{address}/d/{out.name}/shards/archive?export=default", out / "shards/default"
    assert httpx.get(link).status_code == 409
    export(str(out), "default")
    with tarfile.open(fileobj=io.BytesIO(httpx.get(link).content)) as tar:
        found = {each.name.partition("/")[2]: tar.extractfile(each).read() for each in tar}
    assert found == {path.name: path.read_bytes() for path in folder.iterdir()}

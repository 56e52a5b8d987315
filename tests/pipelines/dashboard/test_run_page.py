"""The page of a training run."""

import io
import json
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from fastapi import FastAPI
from playwright.sync_api import expect

import clipmill
from curation.runs import curves
from curation.runs.files import step_folder
from curation.storage.storage import Storage
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import ListedRun, Registry, Runs
from pipelines.dashboard.run.folder import datasets_of, is_run
from pipelines.dashboard.run.routes import run_routes
from tests.pipelines.dashboard.pages import ATTACK, fetch, serving_app
from tests.pipelines.dashboard.written_runs import add_attempt, add_batch, add_steps, add_video, write_run
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset, mp4

PLAYS = "videos => videos.length > 0 && videos.every(video => !video.paused && video.videoWidth > 0)"


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    made = tmp_path_factory.mktemp("runs")
    decide(str(make_dataset(made / "template", clips=30)), {"height": {"min": 1}}, "default")
    (made / "runs").mkdir()
    return made


@pytest.fixture(scope="module")
def address(folder: Path) -> Iterator[str]:
    def listed():
        queued = {"queued": ListedRun(str(folder / "nowhere"), "queued", "It waits for 8 GPUs.")}
        return {each.name: str(each) for each in (folder / "runs").iterdir()} | queued

    app, datasets = FastAPI(), Registry([str(folder / "template")])
    app.include_router(routes(datasets))
    app.include_router(browse_routes(datasets, "", ""))
    app.include_router(run_routes(Runs(listed), datasets, "", ""))
    with serving_app(app) as found:
        yield found


@pytest.fixture
def run(folder: Path) -> Path:
    return write_run(Path(tempfile.mkdtemp(prefix="a-run-with-quite-a-long-name-", dir=folder / "runs")), (5000, 10))


@pytest.fixture
def ask(address: str, run: Path):
    def answer(path: str, status: int = 200):
        code, _, body = fetch(f"{address}/r/{run.name}/{path}")
        assert code == status, body
        return json.loads(body)

    return answer


def clip_ids(folder: Path) -> list[str]:
    return [clip.clip_id for clip in clipmill.open(folder / "template")]


def wait_until_playing(page, selector: str) -> None:
    page.wait_for_function(f"() => ({PLAYS})([...document.querySelectorAll('{selector}')])")


@pytest.mark.long
def test_a_click_near_a_spike_plays_its_clips_and_leads_to_them_in_browse(laptop, address, folder, run):
    add_steps(run / "01-a", range(1, 4001), spikes=[2003])
    add_attempt(run, "running")
    first, second, third, *_ = clip_ids(folder)
    add_batch(run, 2002, {third: 1.0}, folder / "template")
    add_batch(run, 2003, {first: 1.25, second: 98.7}, folder / "template")
    laptop.goto(f"{address}/r/{run.name}")
    expect(laptop.locator("#summary")).to_contain_text(
        re.compile(r"running.*4.000 of 5.000.*33 min 20 s.*until .*\d:\d\d", re.S)
    )
    expect(laptop.locator("#latest-held-out")).to_have_text("1.18")
    box = laptop.locator("#loss canvas").bounding_box()
    laptop.mouse.click(box["x"] + (52 + box["width"] - 22) / 2 - 3, box["y"] + 150)  # beside the middle of the axis
    expect(laptop.locator("#step-number")).to_have_value("2003")
    expect(laptop.locator("#tiles b")).to_have_text(["98.7", "1.25"])
    wait_until_playing(laptop, "#tiles video")
    box = laptop.locator("#loss canvas").bounding_box()
    laptop.mouse.move(box["x"] + 200, box["y"] + 150)
    laptop.mouse.down()
    laptop.mouse.move(box["x"] + 300, box["y"] + 150, steps=3)
    laptop.mouse.up()
    expect(laptop.get_by_role("button", name="Show all steps")).to_be_visible()
    expect(laptop.locator("#step-number")).to_have_value("2003")
    laptop.locator("#tiles a").first.click()
    expect(laptop.locator("#count")).to_contain_text("2 of 30 clips")
    expect(laptop.locator("#inspector video").first).to_have_attribute("src", re.compile(second))


@pytest.mark.long
def test_the_page_follows_a_run_and_lays_another_over_it(laptop, address, folder, run):
    add_steps(run / "01-a", range(1, 101))
    add_attempt(run, "failed", f"rank 3 failed: {ATTACK}", reached=70, saved=50)
    add_attempt(run, "running")
    add_video(run, 50, mp4((200, 40, 40)), None)
    other = write_run(run.with_name("other"), (5000,), seed=7)
    add_steps(other / "01-a", range(1, 301))
    (run / "01-a/clips.txt").write_text("a 1\nb 1\nc 1\n")
    (other / "01-a/clips.txt").write_text("a 1\nb 2\n")
    laptop.goto(f"{address}/r/{run.name}")
    expect(laptop.locator("#interruptions tr").last).to_contain_text(re.compile(r"a, after step 70.*<img.*20", re.S))
    expect(laptop.locator("#videos")).to_contain_text("clip clip")

    add_video(run, 100, mp4((40, 200, 40)), f"a dog {ATTACK}")
    add_steps(run / "01-a", range(101, 121))
    expect(laptop.locator("#summary")).to_contain_text("120 of")
    expect(laptop.locator("#videos figcaption")).to_have_text(f"a dog {ATTACK}")
    wait_until_playing(laptop, "#videos video")
    laptop.locator("#sampled").press("Home")
    expect(laptop.locator("#videos video")).to_have_attribute("src", re.compile("step-00000050"))

    with laptop.expect_response(re.compile("curves.*other=other")) as answer:
        laptop.select_option("#other", "other")
    assert answer.value.json()["other"]["loss"]["peaks"][-1][0] == 300
    expect(laptop.locator("#differences")).to_contain_text(re.compile("1 clip in common; 2 .* and 1 only in other"))
    expect(laptop.locator("#differences tr", has_text="seed").locator("td")).to_have_text(["seed", "0", "7"])
    expect(laptop.locator("#differences tr", has_text="stage 2").locator("td")).to_have_text(["stage 2", "b", "–"])
    laptop.set_viewport_size({"width": 390, "height": 800})
    laptop.wait_for_function("() => document.documentElement.scrollWidth <= 390", timeout=15000)
    laptop.set_viewport_size({"width": 1366, "height": 768})


def test_the_state_is_that_of_the_files_unless_the_service_knows_it(ask, run, address):
    assert ask("status")["state"] == "waiting"
    add_steps(run / "01-a", range(1, 11), ago_s=3600)
    assert ask("status")["state"] == "silent", "a run of an earlier release, or one that was killed"
    add_attempt(run, "stopped", "SIGTERM", reached=10, saved=10)
    assert ask("status")["state"] == "stopped"
    assert "it was asked to stop, with SIGTERM" in ask("status")["interruptions"]
    add_attempt(run, "running")
    add_steps(run / "01-a", range(11, 13))
    assert ask("status")["state"] == "running"
    fault = {"attempt": "1", "cause": "the disk is full", "reached": [1, 12, "a"], "time": 1.0}
    (run / "fault.json").write_text(json.dumps(fault))
    assert "The disk is full." in ask("status")["summary"]
    queued = json.loads(fetch(f"{address}/r/queued/status")[2])
    assert queued["state"] == "queued"
    assert "It waits for 8 GPUs." in queued["summary"]
    assert fetch(f"{address}/r/unknown")[0] == 404


def test_a_finished_model_is_downloaded_and_an_unfinished_one_is_not(ask, address, run):
    files = {"model_index.json": b"{}", "unet/weights.safetensors": bytes(range(256)) * 5}
    for name, data in files.items():
        Storage(run / "01-a/model").write(name, data)
    (run / "01-a/.unfinished").touch()
    assert "no finished model" in ask("model?stage=1", 404)["detail"]
    (run / "01-a/.unfinished").unlink()
    assert "model?stage=1" in ask("status")["summary"]
    assert files_in(fetch(f"{address}/r/{run.name}/model?stage=1")[2]) == files


def add_lora(stage: Path, step: int) -> None:
    Storage(stage).write(f"{step_folder(step)}/pytorch_lora_weights.safetensors", f"after {step}".encode())


def files_in(archive: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {each.name.partition("/")[2]: tar.extractfile(each).read() for each in tar}


def test_the_saved_steps_of_a_stopped_run_play_side_by_side_and_are_downloaded(laptop, address, run):
    add_steps(run / "01-a", range(1, 231))
    add_attempt(run, "stopped", "SIGTERM", reached=230, saved=230)
    for step in (100, 200, 230):
        add_lora(run / "01-a", step)
    for step in (100, 200):
        clip = add_video(run, step, mp4((step, 40, 40)), "a clip")
        own = clip.with_name(f"step-{step:08d}-prompt-1.mp4")
        own.write_bytes(clip.read_bytes())
        own.with_suffix(".json").write_text(json.dumps({"clip": "prompt", "prompt": f"mine {ATTACK}"}))
    (run / "01-a/samples/step-00000150.error.txt").write_text(f"out of memory {ATTACK}")
    laptop.goto(f"{address}/r/{run.name}")
    expect(laptop.locator("#saved b")).to_have_text(["Step 100", "Step 200", "Step 230"])
    expect(laptop.locator("#saved small")).to_have_text(["held-out loss 1.35", "held-out loss 1.3"])
    expect(laptop.locator("#validation-error")).to_contain_text(f"step 150; training went on. out of memory {ATTACK}")
    wait_until_playing(laptop, "#saved video")
    expect(laptop.locator("#saved video").last).to_have_attribute("src", re.compile("00000200-prompt-1"))
    laptop.get_by_label("Validation video to compare").select_option(label="a clip")
    expect(laptop.locator("#saved video").first).to_have_attribute("data-src", re.compile("00000100-clip-0"))
    link = laptop.locator("[data-step='200']").get_by_role("link", name="Download LoRA").get_attribute("href")
    assert files_in(fetch(address + link)[2]) == {"pytorch_lora_weights.safetensors": b"after 200"}


def test_a_step_comes_with_the_other_expert_and_a_checkpoint_is_named_as_one(ask, address, run):
    for name in ("manifest.json", "weights"):
        Storage(run).write(f"01-a/checkpoints/step-00000030/{name}", b"")
    Storage(run).write("01-a/checkpoints/step-00000040/weights", b"still being written")
    assert re.findall("Download (.*)</a>", ask("saved?stage=1")["steps"]) == ["checkpoint"]
    assert "is not kept" in ask("model?stage=1&step=40", 404)["detail"]
    stages = [{"name": "a", "steps": 50, "expert": "high"}, {"name": "b", "steps": 50, "expert": "low"}]
    (run / "config.yaml").write_text(json.dumps({"stages": stages}))
    for stage, step in (("01-a", 20), ("01-a", 30), ("02-b", 10), ("02-b", 20)):
        add_lora(run / stage, step)
    found = files_in(fetch(f"{address}/r/{run.name}/model?stage=2&step=10")[2])
    assert {name[:4]: data for name, data in found.items()} == {"01-a": b"after 30", "02-b": b"after 10"}


def test_steps_that_a_resumed_run_has_taken_back_are_not_shown(ask, folder, run):
    add_steps(run / "01-a", range(1, 201), spikes=[150], ago_s=60)
    add_batch(run, 150, {clip_ids(folder)[0]: None}, folder / "template")
    assert [150, 50] in ask("curves?stage=1")["own"]["loss"]["peaks"]
    assert "not finite" in ask("step?stage=1&step=150")["tiles"]
    path = run / "01-a/metrics.jsonl"
    path.write_text("".join(path.read_text().splitlines(keepends=True)[:100]))
    assert "has not taken" in ask("step?stage=1&step=150")["about"]
    add_steps(run / "01-a", range(101, 301))
    with path.open("a") as file:
        file.write('{"step": 301, "lo')
    peaks = ask("curves?stage=1")["own"]["loss"]["peaks"]
    assert [step for step, _ in peaks] == list(range(1, 301))
    assert max(loss for _, loss in peaks) < 3
    assert [step for step, _ in ask("curves?stage=1&first=7&last=9")["own"]["loss"]["peaks"]] == [7, 8, 9]
    assert "were not recorded" in ask("step?stage=1&step=7")["about"]


def test_the_cache_of_the_curves_counts_only_while_its_lines_do(run, monkeypatch):
    def steps_and_parsed() -> tuple[list[int], int]:
        parsed.clear()
        found = curves.Curves(Storage(stage))
        found.refresh()
        found.write_cache()
        return found.columns["step"].tolist(), sum(block.count(b"\n") for block in parsed)

    stage, parsed, parse = run / "01-a", [], curves._parse
    monkeypatch.setattr(curves, "_parse", lambda block: parsed.append(block) or parse(block))
    monkeypatch.setattr(curves, "_BLOCK_BYTES", 1000)
    add_steps(stage, range(1, 21), ago_s=60)
    assert steps_and_parsed() == (list(range(1, 21)), 20)
    add_steps(stage, range(21, 24))
    assert steps_and_parsed() == (list(range(1, 24)), 3)
    (stage / "metrics.jsonl").write_text('{"step": 1, "lo{"step": 1}\n')
    add_steps(stage, range(2, 31))
    assert steps_and_parsed() == (list(range(2, 31)), 30)
    (stage / "curves.parquet").write_bytes(b"damaged")
    assert steps_and_parsed() == (list(range(2, 31)), 30)


def test_a_photo_of_a_step_is_named_with_its_folder(ask, folder, run):
    add_steps(run / "01-a", range(1, 2))
    add_batch(run, 1, {"cat_jpg": 1.0}, folder / "template", shard="/photos/pets/")
    assert "The photo cat_jpg in pets" in ask("step?stage=1&step=1")["tiles"]


def test_only_files_of_the_run_and_clips_of_shown_datasets_are_served(ask, address, folder, run, tmp_path):
    hidden = make_dataset(tmp_path / "hidden", clips=2, seed=5)
    add_steps(run / "01-a", range(1, 3))
    add_batch(run, 1, {clip.clip_id: 1.0 for clip in clipmill.open(hidden)}, hidden)
    tiles = ask("step?stage=1&step=1")["tiles"]
    assert "<video" not in tiles
    assert "no dataset that is shown here" in tiles
    assert "statistics" not in ask("data?stage=1")["data"]
    add_batch(run, 2, {clip_ids(folder)[0]: 1.0}, folder / "template")
    assert "/d/template/statistics?decision=default" in ask("data?stage=1")["data"]

    (tmp_path / "private").write_text("private")
    video = add_video(run, 1, b"", None)
    video.unlink()
    video.symlink_to(tmp_path / "private")
    assert "leads out" in ask(f"video?stage=1&file={video.name}", 400)["detail"]
    ask("video?stage=1&file=../../config.yaml", 404)
    (run / "01-a/model").symlink_to(tmp_path)
    assert "leads out" in ask("model?stage=1", 400)["detail"]
    (run / "config.yaml").write_text("stages: [{name: a/../../other, steps: 1}]")
    assert "leads out" in ask("curves?stage=1", 400)["detail"]


@pytest.mark.parametrize("name", ["config.yaml", "attempts.json"])
@pytest.mark.parametrize("content", ["{", '{"stages": [1], "attempts": [{}]}'])
def test_a_damaged_file_is_named(ask, run, name, content):
    (run / name).write_text(content)
    assert ask("status", 400)["detail"].endswith(f"{name} is damaged")


def test_a_run_brings_its_datasets_and_needs_no_torch(folder, run):
    add_batch(run, 1, {}, folder / "template")
    assert is_run(str(run))
    assert not is_run(str(folder / "template"))
    assert datasets_of([str(run), str(run)]) == [str(folder / "template")]
    code = "import sys, pipelines.dashboard.run.routes; sys.exit('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0

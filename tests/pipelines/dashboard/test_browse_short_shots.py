"""Jobs that Browse starts: a timeline's button adds the short shots, and a new concept computes the embeddings."""

from pathlib import Path

import pytest
import yaml
from playwright.sync_api import Page, expect

import clipmill
from tests.media import Shot, make_film
from tests.pipelines.dashboard.pages import WAIT_MS
from tests.pipelines.job.in_process import in_process


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """`template` has one video: a shot of 1.2 s, which is too short for a clip, and one of 2.2 s."""
    made = tmp_path_factory.mktemp("short")
    make_film(made / "two.mp4", [Shot("bikes.1", 30), Shot("bunny", 55)], size=(128, 72))
    scores = {"text": "off", "motion": "off"}
    with in_process():
        clipmill.curate(made / "two.mp4", made / "template", preset="none", scores=scores, shards={"write": False})
    return made


@pytest.mark.long
def test_short_shots_become_clips_and_the_other_clip_keeps_its_edit(laptop: Page, address: str, out: Path) -> None:
    laptop.goto(f"{address}/d/{out.name}/browse")
    laptop.locator(".tile .origin a").click()
    expect(laptop.locator(".lane .short")).to_have_count(1)
    laptop.locator(".tile").focus()
    laptop.keyboard.press("d")
    expect(laptop.locator("#toast")).to_contain_text("dropped 1 clip")

    laptop.get_by_role("button", name="Add short shots").click()
    expect(laptop.get_by_role("dialog")).to_contain_text("Shots of at least 1 s become clips")
    laptop.locator("#scoring-dialog .primary").click()

    expect(laptop.locator("#toast")).to_contain_text("added 1 clip under 2 s", timeout=3 * WAIT_MS)
    expect(laptop.locator(".lane a")).to_have_count(2)
    expect(laptop.locator(".lane .short, .short-note")).to_have_count(0)
    assert [clip.duration_s for clip in clipmill.open(out).decision("default")] == [pytest.approx(1.2)]


@pytest.mark.long
def test_a_concept_computes_the_embeddings_that_it_lacks(laptop: Page, address: str, out: Path) -> None:
    spec = yaml.safe_load((out / "job.yaml").read_text())
    spec["models"]["roles"]["similarity"] = {"implementation": "clip_vit_b32_openai"}
    (out / "job.yaml").write_text(yaml.safe_dump(spec))
    (clip,) = clips = clipmill.open(out)
    clips.set_captions({clip.clip_id: "a rabbit"})
    laptop.goto(f"{address}/d/{out.name}/browse?q=rabbit")
    laptop.get_by_role("button", name="Make a concept").click()
    laptop.get_by_label("Name of the concept").press("Enter")
    laptop.get_by_role("button", name="Compute embeddings").click()
    expect(laptop.locator("#concept-counts")).to_contain_text("of 1 clip", timeout=4 * WAIT_MS)
    assert clips[0]["rabbit"] is not None

"""The yes/no loop of Browse: from one clip to a filter."""

import re

import numpy as np
import pytest
from playwright.sync_api import expect

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.transaction import transaction
from pipelines.search import concept
from tests.pipelines.catalog.topics import TOPICS, topic_job
from tests.synthetic import make_dataset


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return topic_job(tmp_path_factory.mktemp("concepts") / "template").parent


def ids(out, topic):
    return [clip.clip_id for clip in clipmill.open(out).where(f"caption~{topic}")]


@pytest.mark.long
def test_a_search_becomes_a_concept_that_learns_from_answers_and_then_a_filter(laptop, address, out):
    cars, bees = ids(out, "cars"), ids(out, "bees")
    laptop.goto(f"{address}/d/{out.name}/browse?like={cars[0]}")
    laptop.get_by_role("button", name="Make a concept").click()
    name = laptop.get_by_label("Name of the concept")
    name.fill("width")
    name.press("Enter")
    expect(laptop.locator("#concept-problem")).to_contain_text("the name width is in use")
    name.fill("wanted")
    name.press("Enter")
    counts, answers = laptop.locator("#concept-counts"), laptop.locator("#concept-answers")
    expect(counts).to_have_text(f"{TOPICS['cars']} of 84 clips at 0.5 or more")

    video, yes, held = laptop.locator("#concept-clip"), laptop.locator("#concept [data-answer=yes]"), []
    expect(yes).to_be_enabled()
    asked = video.get_attribute("src")
    laptop.route("**/clip/*.mp4*", lambda route: held.append(route))
    laptop.keyboard.press("y")
    assert video.get_attribute("src") != asked
    laptop.keyboard.press("n")  # there is no clip in the panel
    expect(answers).to_contain_text("2 yes, 0 no")
    laptop.keyboard.press("y")  # there is one, which has not appeared
    expect(laptop.locator("#concept-refused")).to_contain_text("Y was not counted")
    expect(yes).to_be_disabled()
    laptop.unroute("**/clip/*.mp4*")
    assert len(clipmill.open(out).examples("wanted")) == 2
    assert any(clip_id in asked for clip_id in clipmill.open(out).examples("wanted"))
    laptop.keyboard.press("Control+z")
    expect(answers).to_contain_text("1 yes, 0 no")

    given = concept.Definition(clips={bees[0]: True, ids(out, "talk")[0]: False})
    concept.define(Dataset(out), "wanted", given)
    laptop.reload()
    expect(counts).to_contain_text("20 of 84")
    expect(laptop.locator(".tile .pill.yes")).to_have_count(2)

    laptop.route("**/d/*?*", lambda route: route.fulfill(body="Decide"))  # this server has Browse alone
    with transaction(Dataset(out)):  # the scoring waits for whoever saves a decision
        laptop.get_by_role("button", name="Use as a filter").click()
        expect(laptop.locator("#concept-filter")).to_have_text(re.compile(r"Scoring .* · 0:\d\d"))
    laptop.wait_for_url("**near%3Awanted")
    assert {clip.clip_id for clip in clipmill.open(out).filter({"wanted": {"min": 0.5}})} == {*cars, *bees}


def test_a_tile_shows_the_frame_that_matched(laptop, address, folder):
    shown = [[0, 0, 0], [1, 1, 0], [0, 1, 1], [1, 1, 1]]

    def embed(i, row):
        row |= {"embedding": np.eye(2)[shown[i]].ravel().tolist(), "embedding_model": "clip", "frames": 6}

    root = make_dataset(folder / "frames", clips=len(shown), change=embed)
    always, late, early, _ = (clip.clip_id for clip in clipmill.open(root))
    laptop.goto(f"{address}/d/frames/browse?like={always}")
    for clip_id, end in ((always, r"place=\d"), (late, "frame=last"), (early, "frame=first")):
        image = laptop.locator(f'.tile[data-clip="{clip_id}"] img')
        expect(image).to_have_attribute("src", re.compile(f"{end}$"))
        assert image.evaluate("image => image.decode().then(() => image.naturalWidth)") > 0


def test_an_unknown_concept_is_named(laptop, address):
    laptop.goto(f"{address}/d/template/browse?concept=nothing")
    expect(laptop.locator("#empty")).to_contain_text("there is no concept nothing")

"""The yes/no loop of Browse: from one clip to a filter."""

import pytest
from playwright.sync_api import expect

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.job import concept
from tests.pipelines.catalog.topics import TOPICS, topic_dataset
from tests.pipelines.job.jobs import job


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    root = topic_dataset(tmp_path_factory.mktemp("concepts") / "template")
    spec = job("/videos", root, models={"roles": {"similarity": "conse"}})
    Dataset(root).storage.write("job.yaml", spec.as_yaml().encode())
    return root.parent


def ids(out, topic):
    return [clip.clip_id for clip in clipmill.open(out).where(f"caption~{topic}")]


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

    asked = laptop.locator("#concept-clip").get_attribute("src")
    laptop.keyboard.press("y")
    expect(answers).to_contain_text("2 yes, 0 no")
    expect(laptop.locator("#concept-clip")).not_to_have_attribute("src", asked)
    assert any(clip_id in asked for clip_id in clipmill.open(out).examples("wanted"))
    laptop.keyboard.press("Control+z")
    expect(answers).to_contain_text("1 yes, 0 no")

    given = concept.Definition(clips={bees[0]: True, ids(out, "talk")[0]: False})
    concept.define(Dataset(out), "wanted", given)
    laptop.reload()
    expect(counts).to_contain_text("20 of 84")
    expect(laptop.locator(".tile .pill.yes")).to_have_count(2)

    laptop.route("**/d/*?*", lambda route: route.fulfill(body="Decide"))  # this server has Browse alone
    laptop.get_by_role("button", name="Use as a filter").click()
    laptop.wait_for_url("**near%3Awanted")
    assert {clip.clip_id for clip in clipmill.open(out).filter({"wanted": {"min": 0.5}})} == {*cars, *bees}


def test_an_unknown_concept_is_named(laptop, address):
    laptop.goto(f"{address}/d/template/browse?concept=nothing")
    expect(laptop.locator("#empty")).to_contain_text("there is no concept nothing")

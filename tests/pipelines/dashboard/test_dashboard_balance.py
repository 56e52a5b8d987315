"""The page Balance, in a real browser."""

from playwright.sync_api import Page, expect

from tests.pipelines.dashboard.pages import WAIT_MS


def shows(page: Page, name: str, *texts: str) -> None:
    expect(page.locator(f'[data-test="{name}"]')).to_have_text(list(texts), timeout=WAIT_MS)


def test_the_values_of_a_column_take_the_place_of_clusters(page: Page, server: str) -> None:
    page.goto(server + '/d/topics/balance?rules={"balance":{"by":"caption_short","fractions":{"talk":"60%25"}}}')
    shows(page, "cluster-after", "12", "4", "4")
    expect(page.locator(".cluster h3")).to_have_text(["talk", "cars", "bees"])
    page.get_by_label("Budget").fill("10")
    shows(page, "cluster-after", "6", "2", "2")
    page.get_by_label("Balance by").click()
    page.get_by_role("option", name="has_audio").click()
    expect(page.get_by_role("heading", name="Values of has_audio")).to_be_visible(timeout=WAIT_MS)


def test_a_wrong_budget_and_missing_embeddings_are_explained(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films/balance?rules={{}}")
    page.get_by_text("no clip has an embedding").wait_for()
    page.get_by_label("Budget").fill("ten")
    page.get_by_text("a duration such as 10 h").wait_for()
    expect(page.get_by_role("button", name="Save as")).to_be_disabled()
    page.get_by_label("Budget").fill("")
    page.get_by_label("Clips per source").fill("2")
    shows(page, "after", "8")

"""A training run from its form to the Jobs page, in a real browser. Ray obeys the test."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from pipelines.job.cluster.ray_jobs import Reservation
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.service_thread import serving
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_service_runs import train_to

pytestmark = [pytest.mark.timeout(600), pytest.mark.usefixtures("trainer_in_process")]
PATIENCE_MS = 120_000


@pytest.mark.long
def test_a_recipe_is_edited_checked_and_queued(tmp_path: Path, browser: Browser) -> None:
    service = Service(tmp_path, FakeRay())
    exported_job(service)
    with serving(service.jobs, None) as url:
        page = browser.new_context(viewport={"width": 1200, "height": 900}).new_page()
        faults: list[str] = []
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.goto(f"{url}/jobs")
        page.get_by_role("button", name="Pause queue").click()
        expect(page.locator("#paused")).to_contain_text("local has paused the queue", timeout=PATIENCE_MS)
        page.get_by_role("link", name="New training run").click()
        page.get_by_text("Run file", exact=True).click()
        page.get_by_text("Workers and GPUs").click()
        text, said = page.get_by_label("Run file"), page.locator("#said")
        recipe = service.http.get("/api/jobs/corpus/recipe", params={"size": "mini"}).json()["run_file"]
        text.fill(recipe.replace("steps: 400", "stepz: 400"))
        page.get_by_role("button", name="Check").click()
        expect(said).to_contain_text("stages.0.stepz", timeout=PATIENCE_MS)
        text.fill(recipe.replace("steps: 400", "steps: 40"))
        page.get_by_label("Workers").fill("2")
        page.get_by_role("button", name="Check").click()
        expect(page.locator("#plan")).to_contain_text("40 steps of 16 clips", timeout=PATIENCE_MS)
        expect(page.locator("#plan")).to_contain_text("no held-out loss")
        page.get_by_role("button", name="Start").click()
        page.wait_for_url(f"{url}/r/corpus-mini", timeout=PATIENCE_MS)

        page.goto(f"{url}/jobs")
        run = page.locator("[data-job='corpus-mini']")
        expect(run).to_contain_text("It waits for the queue", timeout=PATIENCE_MS)
        expect(run.get_by_role("link", name="corpus")).to_have_attribute("href", "/d/corpus")
        link = page.locator("[data-job='corpus']").get_by_role("link", name="corpus-mini")
        expect(link).to_have_attribute("href", "/r/corpus-mini", timeout=PATIENCE_MS)
        page.get_by_role("button", name="Resume queue").click()
        expect(run.locator(".state")).to_have_text("starting", timeout=PATIENCE_MS)
        service.ray.set("corpus-mini", "RUNNING")
        service.ray.reserved["corpus-mini"] = Reservation(4)
        train_to(tmp_path / "data/corpus-mini", 10)
        expect(run).to_contain_text("images: step 10 of 40", timeout=PATIENCE_MS)
        expect(run).to_contain_text("about 1 min 30 s left in this stage", timeout=PATIENCE_MS)
        run.get_by_role("button", name="Stop").click()
        expect(run.get_by_role("button", name="Resume")).to_be_visible(timeout=PATIENCE_MS)
        expect(run).to_contain_text("stopped by local")
        expect(run.locator(".state")).to_have_text("stopped")
        expect(run.get_by_role("button", name="Add videos")).to_be_hidden()
        assert not faults

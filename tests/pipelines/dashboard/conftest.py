"""One server for all tests of the dashboard."""

import math
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
from fastapi import FastAPI
from playwright.sync_api import Browser, BrowserContext, Page

from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from tests.pipelines.catalog.copied import copied_dataset
from tests.pipelines.catalog.topics import topic_dataset
from tests.pipelines.dashboard.pages import ATTACK, RULES, WAIT_MS, serving, serving_app, watched
from tests.pipelines.decisions import decide
from tests.pipelines.export.cropping import flawed_dataset
from tests.pipelines.export.masked import masked_dataset
from tests.pipelines.many_files import huge_dataset
from tests.pipelines.together.recurring_logo import curate, logo_videos
from tests.synthetic import make_dataset

SCREEN: Any = {"width": 1400, "height": 900}


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    """All in one process, for each would have a server of its own."""
    item.add_marker(pytest.mark.xdist_group("dashboard"))


def hostile(i: int, row: dict[str, Any]) -> None:
    if i == 5:
        row["source_uri"] = f"/films/{ATTACK} 1.mp4"
        row["motion_coarse"], row["motion_coarse_error"] = None, f"odd: {ATTACK}"
        row["caption_spatial"], row["caption_spatial_model"] = f"a dog {ATTACK}", "coca"


@pytest.fixture(scope="session")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = make_dataset(tmp_path_factory.mktemp("dashboard") / "films", change=hostile)
    decide(str(made), RULES, "default")
    decide(str(made), {"motion.coarse": {"drop_lowest": "50%"}}, "strict")
    return made


@pytest.fixture(scope="session")
def others(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("others")


@pytest.fixture(scope="session")
def server(root: Path, others: Path) -> Iterator[str]:
    make_dataset(others / "empty", clips=0, media=False)
    make_dataset(others / "single", clips=1)
    make_dataset(others / "bare", clips=2, media=False)
    for folder in ("clips", "sources"):
        (others / "fresh" / folder).mkdir(parents=True)
    (others / "fresh/job.yaml").write_text("")
    older = make_dataset(others / "older", clips=4, media=False)
    for path in (older / "clips").iterdir():
        table = pq.read_table(path)
        pq.write_table(table.replace_schema_metadata({b"clipmill_schema": b"0"}), path)

    def fail(i: int, row: dict[str, Any]) -> None:
        row["motion_coarse"], row["motion_coarse_error"] = None, "broken: always"

    make_dataset(others / "failing", clips=6, media=False, change=fail)
    models = ("farneback", "motion_coarse@2")
    make_dataset(
        others / "mixed", clips=2, media=False, change=lambda i, row: row.update(motion_coarse_model=models[i])
    )
    without = {"motion_coarse": math.nan, "text_area": [0.1, None, math.nan]}
    make_dataset(others / "nan", clips=9, change=lambda i, row: row.update(without))
    torn = make_dataset(others / "torn", clips=9, media=False)
    part = torn / "clips/part-00001.parquet"
    part.write_bytes(part.read_bytes()[:200])  # a copy that was interrupted
    grown = make_dataset(others / "grown", clips=12)
    later = (grown / "clips/part-00001.parquet").rename(others / "later.parquet")
    decide(str(grown), {"motion.coarse": {"drop_lowest": "50%"}}, "default")
    later.rename(grown / "clips/part-00001.parquet")
    shutil.copytree(grown, others / "behind")
    rescored = make_dataset(others / "rescored", clips=12)
    decide(str(rescored), {"motion.coarse": {"drop_lowest": "50%"}}, "default")
    make_dataset(rescored, clips=12, change=lambda i, row: row.update(motion_coarse=float(i % 5)))
    decide(str(copied_dataset(others / "copied")), {"height": {"min": 1}}, "default")
    masked_dataset(others / "masked")
    decide(str(make_dataset(others / "edited", clips=8)), {"height": {"min": 1}}, "default")
    make_dataset(others / "replaced", clips=8)
    names = ("copied", "empty", "single", "bare", "fresh", "older", "failing", "nan", "torn", "grown", "rescored")
    roots = [
        root,
        *(others / name for name in names),
        flawed_dataset(others / "flawed"),
        others / "masked",
        others / "mixed",
        others / "edited",
        others / "replaced",
        others / "behind",
        curate(logo_videos(others / "logos"), others / "marked"),
        topic_dataset(others / "topics"),
        huge_dataset(others / "huge"),
    ]
    with serving(*roots) as address:
        yield address


@pytest.fixture(scope="session")
def window(one_browser: Browser, server: str) -> Iterator[BrowserContext]:
    """One for all tests: scripts that one page has loaded and compiled are there for the next.

    One page stays open, as their process ends with its last page. Drawing what only moves to please takes longer than
    anything else that a dialog does, so nothing does.
    """
    look: Any = {"viewport": SCREEN, "reduced_motion": "reduce"}
    context = one_browser.new_context(accept_downloads=True, **look)
    context.set_default_timeout(WAIT_MS)
    context.new_page().goto(f"{server}/d/films/clip/none.jpg")
    yield context
    context.close()


@pytest.fixture
def page(window: BrowserContext, server: str) -> Iterator[Page]:
    """The page that stays open, emptied after each test: a new one would start a process first."""
    with watched(window.pages[0], server) as found:
        yield found
        found.goto(f"{server}/d/films/clip/none.jpg")
        found.mouse.move(0, 0)
        found.set_viewport_size(SCREEN)
        found.emulate_media(color_scheme="light")


@pytest.fixture(scope="module")
def address(folder: Path) -> Iterator[str]:
    """Of Browse alone, for the datasets in a module's own `folder`."""
    app, registry = FastAPI(), Registry(lambda: {each.name: str(each) for each in folder.iterdir() if each.is_dir()})
    app.include_router(routes(registry))
    app.include_router(browse_routes(registry, "", "", runs_jobs=True))
    with serving_app(app) as found:
        yield found


@pytest.fixture
def out(folder: Path, tmp_path: Path) -> Path:
    """A copy of the dataset `template` there."""
    return shutil.copytree(folder / "template", folder / tmp_path.name)


@pytest.fixture(scope="module")
def laptop_tab(one_browser: Browser) -> Iterator[Page]:
    tab = one_browser.new_page(viewport={"width": 1366, "height": 768})
    tab.set_default_timeout(WAIT_MS)
    yield tab
    tab.close()


@pytest.fixture
def laptop(laptop_tab: Page, address: str) -> Iterator[Page]:
    """One tab for a module's tests, emptied after each, as `page` is."""
    with watched(laptop_tab, address) as found:
        yield found
        found.unroute_all(behavior="ignoreErrors")
        found.goto(f"{address}/d/template/clip/none.jpg")
        found.mouse.move(0, 0)

"""Terminal, pages, report and dataset card give each filter the same name, position, colour and count."""

import json
import re
import shutil
from pathlib import Path
from urllib.request import urlopen

import duckdb
import pytest
from click.testing import CliRunner
from playwright.sync_api import expect

from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.job.status.summary import dropped_lines
from tests.pipelines.dashboard.pages import opened

# The rules are not in the order of their counts, one has two sides, and they overlap.
RULES = {
    "text_area": {"max": 0.07},
    "motion.coarse": {"drop_lowest": "50%", "drop_highest": "10%"},
    "duration_s": {"min": 0.1},
}
NAME = "agree"


@pytest.fixture
def decided(root: Path, tmp_path: Path):
    """The output of `decide`, with the report and the shards written."""
    (tmp_path / "rules.yaml").write_text(json.dumps({"rules": RULES}))
    done = CliRunner().invoke(main, ["decide", str(root), "--rules", str(tmp_path / "rules.yaml"), "--name", NAME])
    assert done.exit_code == 0, done.output
    yield done.output
    for path in root.glob(f"decisions/{NAME}.*"):
        path.unlink()


def expected(root: Path) -> list[tuple[str, int]]:
    """From the stored verdicts."""
    names = {
        "motion out of range": ["motion.coarse below", "motion.coarse above"],
        "too much text": ["text_area above"],
        "motion not scored": ["motion.coarse unscored"],
        "text not scored": ["text_area unscored"],
    }
    rows = duckdb.sql(f"SELECT reasons FROM '{root}/decisions/{NAME}.parquet'").fetchall()
    counts = [(name, sum(bool({*row} & {*reasons}) for (row,) in rows)) for name, reasons in names.items()]
    return sorted(counts, key=lambda each: (-each[1], each[0]))


def pairs(pattern: str, texts: list[str]) -> list[tuple[str, int]]:
    found = filter(None, (re.match(pattern, " ".join(text.split())) for text in texts))
    return [(each["name"].lower(), int(each["clips"])) for each in found if int(each["clips"])]


def colors(page, selector: str) -> list[str]:
    return page.locator(selector).evaluate_all("all => all.map(each => getComputedStyle(each).backgroundColor)")


@pytest.mark.long
def test_every_place_shows_the_same_filters(page, server, root, decided, tmp_path):
    wanted = expected(root)
    rules = [each for each in wanted if "not scored" not in each[0]]
    assert pairs(r"(?P<clips>\d+) (?P<name>.+)", dropped_lines(Dataset(str(root)), NAME)) == wanted
    assert pairs(r"(?P<clips>\d+) (?P<name>.+?) (motion\.coarse|text_area)", decided.splitlines()) == rules

    opened(page, server, f"?decision={NAME}")
    expect(page.locator(".reasons .filter")).to_have_count(len(wanted))
    assert pairs(r"(?P<name>\D+) (?P<clips>\d+) clip", page.locator(".reasons .filter").all_inner_texts()) == wanted
    expect(page.locator(".reasons .filter").first).to_contain_text(
        re.compile(r"too little motion \d+, too much motion")
    )
    assert (
        pairs(r"(?P<name>\D+) −?(\d+ of )?(?P<clips>\d+) −?\d", page.locator(".funnel .filter").all_inner_texts())
        == wanted
    )
    for card, (name, clips) in zip(page.locator(".card:visible").all(), rules, strict=True):
        expect(card.locator("h3")).to_contain_text(name, ignore_case=True)
        expect(card.locator("[data-test=alone]")).to_have_text(str(clips))
    on_decide = colors(page, ".reasons .swatch")
    assert len(set(on_decide)) == len(wanted)
    assert colors(page, ".funnel .filter .track i") == on_decide

    page.goto(f"{server}/d/films/statistics?decision={NAME}")
    expect(page.locator("[data-test=filters]")).to_be_visible()
    rows = page.locator("[data-test=filters] tbody tr").all()
    listed = [f"{row.locator('b').inner_text()} {row.locator('.number').first.inner_text()}" for row in rows]
    assert pairs(r"(?P<name>\D+) (?P<clips>\d+)", listed) == wanted
    assert colors(page, "[data-test=filters] .swatch") == on_decide
    legend = colors(page, ".legend i")
    assert len(set(legend)) == len(legend)

    for query in ("", "&review=queue"):
        menu = json.load(urlopen(f"{server}/d/films/browse/clips?decision={NAME}{query}"))["verdicts"]
        assert [(words, clips) for _, words, clips in menu[3:] if words[0].isalpha()] == wanted

    copy = shutil.copytree(root, tmp_path / "copy")
    for command in ("report", "export"):
        assert CliRunner().invoke(main, [command, str(copy), "--decision", NAME]).exit_code == 0
    card = (copy / f"shards/{NAME}/README.md").read_text().partition("## Filters")[2]
    assert pairs(r"\| (?P<name>[^|]+) \| (?P<clips>\d+) ", card.splitlines()) == rules
    page.goto(f"{server}/d/films/clip/none.jpg")
    page.set_content((copy / "report.html").read_text())
    assert pairs(r"(?P<name>\D+) (?P<clips>\d+)", page.locator(".reasons h3").all_inner_texts()) == wanted
    assert colors(page, ".reasons .swatch") == on_decide


@pytest.mark.parametrize("path", ["", "/statistics"])
def test_every_count_leads_to_that_many_clips(page, server, decided, path):
    page.goto(f"{server}/d/films{path}?decision={NAME}")
    expect(page.locator(".matrix a").first).to_be_attached()
    links = page.locator("a[href*='/browse?']").evaluate_all("all => all.map(a => [a.search, a.textContent])")
    counts = {query: int(text) for query, text in links if text.isdecimal()}
    assert all(any(kind in query for query in counts) for kind in ("first%3A", "only%3A", "%26", "=kept"))
    for query, clips in counts.items():
        assert json.load(urlopen(f"{server}/d/films/browse/clips{query}&decision={NAME}"))["total"] == clips, query


def test_browse_names_the_clips_that_a_count_led_to(page, server, decided):
    page.goto(f"{server}/d/films/statistics?decision={NAME}")
    link = page.locator("[data-test=filters] tbody tr").first.locator(".number a").last
    clips = link.inner_text()
    link.click()
    expect(page.locator("#verdict :checked")).to_have_text(f"Motion out of range, and no other filter ({clips})")
    expect(page.locator(".tile")).to_have_count(int(clips))

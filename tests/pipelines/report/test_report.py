"""report.html stands alone, shows what the statistics say, and shows hostile names as text."""

import json
import re
import threading
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from curation.dataset import schema
from curation.storage.storage import Storage
from pipelines.catalog.outputs import as_owner_of_report
from pipelines.catalog.words.formatting import clock, percent
from pipelines.report.figures import histogram
from pipelines.report.page import as_json, write_report
from tests.pipelines.decisions import decide
from tests.synthetic import exchange_scores, make_dataset

RULES: dict[str, Any] = {"motion.coarse": {"drop_lowest": "25%"}, "text_area": {"max": 0.07}}
ATTACK = "<img src=x onerror=\"document.title='owned'\"><script>document.title='owned'</script>"


def hostile(i: int, row: dict[str, Any]) -> None:
    row["source_uri"] = f"/films/{ATTACK.replace('/', '')} {i % 4}.mp4"
    if row["motion_coarse_error"]:
        row["motion_coarse_error"] = f"odd: {ATTACK}"


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = make_dataset(tmp_path_factory.mktemp("report") / "data", change=hostile)
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    return made


def test_the_page_loads_nothing_and_says_what_the_statistics_say(root: Path, browser: Browser) -> None:
    requests: list[str] = []
    complaints: list[str] = []
    page = browser.new_page()
    page.on("request", lambda request: requests.append(request.url))
    page.on("console", lambda message: complaints.append(message.text))
    page.goto((root / "report.html").as_uri())
    assert [url for url in requests if not url.startswith("data:")] == [(root / "report.html").as_uri()]
    assert complaints == []
    statistics = json.loads((root / "statistics/default.json").read_text())
    kept = statistics["funnel"]["steps"][-1]
    page.get_by_text("where the footage went").click()
    body = page.inner_text("body")
    assert f"{kept['clips']}clips kept, {clock(kept['seconds'])}" in body
    assert "Every second is accounted for." in body
    rows = page.locator(".funnel .row.kept .number").all_inner_texts()
    assert rows == [str(kept["clips"]), clock(kept["seconds"]), percent(statistics["yield"]["kept_share"])]
    shown = page.locator("article.clip.kept img")
    assert shown.count() == min(12, kept["clips"])
    assert shown.first.evaluate("image => image.naturalWidth") == 160
    page.close()


def test_the_first_screen_shows_kept_clips_and_each_reason_with_examples(root: Path, browser: Browser) -> None:
    page = browser.new_page(viewport={"width": 1366, "height": 650})  # a laptop's screen without the browser's bars
    page.goto((root / "report.html").as_uri())
    expect(page.locator(".clip.kept img").first).to_be_in_viewport(ratio=1)
    for reason in ("Too little motion", "Too much text"):
        expect(page.locator(".reasons > div", has_text=reason).locator("img").first).to_be_in_viewport(ratio=1)
    expect(page.locator("section", has_text="Videos without a clip").locator("tr")).to_have_count(2)
    assert page.evaluate("document.documentElement.scrollHeight") < 1700
    page.close()


def test_names_and_messages_are_data_never_markup(root: Path, browser: Browser) -> None:
    page = browser.new_page()
    page.goto((root / "report.html").as_uri())
    page.wait_for_timeout(100)
    assert page.title() == "data · default · Clipmill"
    assert page.locator("main img[src=x]").count() == 0
    assert page.locator("script").count() == 0
    text = page.text_content("body")
    assert "<script>alert(1)<" in text
    assert "onerror=" in text
    page.close()


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [390, 1280])
def test_the_page_fits_the_screen_and_follows_the_colour_scheme(
    root: Path, browser: Browser, width: int, scheme: Any
) -> None:
    context = browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme)
    page = context.new_page()
    page.goto((root / "report.html").as_uri())
    page.locator("details").evaluate_all("all => all.forEach(each => each.open = true)")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    colour = page.evaluate("getComputedStyle(document.body).backgroundColor")
    brightness = sum(int(part) for part in re.findall(r"\d+", colour)[:3]) / 3
    assert (brightness < 60) == (scheme == "dark")
    context.close()


def test_the_page_is_small(root: Path) -> None:
    assert (root / "report.html").stat().st_size < 1_000_000


def test_writing_it_again_gives_the_same_bytes(root: Path) -> None:
    before = (root / "report.html").read_bytes(), (root / "statistics/default.json").read_bytes()
    write_report(str(root), "default")
    assert before == ((root / "report.html").read_bytes(), (root / "statistics/default.json").read_bytes())


def test_a_decision_older_than_the_dataset_is_said_to_be(root: Path, tmp_path: Path) -> None:
    made = make_dataset(tmp_path / "data", clips=12, media=False)
    (made / "clips/part-00001.parquet").rename(tmp_path / "later.parquet")
    decide(str(made), {}, "default")
    (tmp_path / "later.parquet").rename(made / "clips/part-00001.parquet")
    write_report(str(made), "default")
    assert "when the dataset held 6 clips; it now holds 12" in (made / "report.html").read_text()


def test_a_decision_on_scores_that_are_others_now_is_said_to_be(tmp_path: Path) -> None:
    said = "scores have changed since this decision was saved"
    made = make_dataset(tmp_path / "data", clips=12, media=False)
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    assert said not in (made / "report.html").read_text()
    exchange_scores(made)
    write_report(str(made), "default")
    assert said in (made / "report.html").read_text()
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    assert said not in (made / "report.html").read_text()


@pytest.mark.parametrize("clips", [0, 1])
def test_hardly_any_clips_still_make_a_page(tmp_path: Path, clips: int) -> None:
    made = make_dataset(tmp_path / "data", clips=clips, media=False)
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    text = (made / "report.html").read_text()
    assert ("This dataset holds no clips: 2 of 6 sources could not be read" in text) == (clips == 0)


def test_a_score_that_is_all_errors_is_shown_with_its_reason(tmp_path: Path) -> None:
    def fail(i: int, row: dict[str, Any]) -> None:
        row["motion_coarse"], row["motion_coarse_error"] = None, "undecodable: frame 3"

    made = make_dataset(tmp_path / "data", clips=5, media=False, change=fail)
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    text = (made / "report.html").read_text()
    assert "No clip could be scored." in text
    assert "undecodable: frame 3" in text


def test_media_that_is_gone_costs_the_pictures_only(tmp_path: Path) -> None:
    made = make_dataset(tmp_path / "data", clips=5)
    decide(str(made), {}, "default")
    (made / "media/part-00000.tar").unlink()
    write_report(str(made), "default")
    assert "no image" in (made / "report.html").read_text()


def test_a_frame_without_a_value_leaves_its_clip_without_a_score(tmp_path: Path) -> None:
    def hole(i: int, row: dict[str, Any]) -> None:
        if row["text_area"]:
            row["text_area"][i % 3] = None

    made = make_dataset(tmp_path / "data", clips=6, media=False, change=hole)
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    assert "text_area –" in (made / "report.html").read_text()


def test_a_histogram_marks_bounds_outside_its_values() -> None:
    data = {"low": 0.0, "high": 1.0, "clips": [1, 0, 3], "kept": [0, 0, 3], "beyond": 0}
    drawn = histogram(data, {"min": 0.5, "max": 9.0})
    per_unit = {tick["text"]: tick["x"] for tick in drawn["ticks"]}["2"] / 2
    assert [line["x"] for line in drawn["lines"]] == pytest.approx([0.5 * per_unit, 9 * per_unit])
    assert drawn["lines"][1]["x"] < 100
    assert drawn["bars"][-1]["x"] + drawn["bars"][-1]["width"] == pytest.approx(per_unit)
    assert [(bar["all"], bar["kept"]) for bar in drawn["bars"]] == [(pytest.approx(100 / 3), 0.0), (100.0, 100.0)]


def test_no_two_ticks_of_an_axis_read_the_same() -> None:
    data = {"clips": [3] + [0] * 47, "kept": [3] + [0] * 47, "low": 1.0, "high": 1.01}
    texts = [tick["text"] for tick in histogram(data)["ticks"]]
    assert texts == ["1", "1.002", "1.004", "1.006", "1.008", "1.01"]


def test_json_lists_of_numbers_stand_on_one_line_and_strings_are_left_alone() -> None:
    data = {"a": [1, 2.5, None], "b": ["x [\n 1,\n  2]", 3], "c": {"d": [[1, 2], [3, 4]]}, "e": []}
    written = as_json(data)
    assert json.loads(written) == data
    assert '"a": [1, 2.5, null]' in written


def test_every_score_that_was_asked_for_has_a_card(root: Path) -> None:
    text = (root / "report.html").read_text()
    asked = ("motion.coarse", "camera", "text_area")
    cards = re.findall(r"<code>([^<]+)</code></h3>", text)
    assert sorted(name for name in cards if name in {score.name for score in schema.SCORES}) == sorted(asked)
    assert "one sampled frame" not in text, "a score that does not apply to a clip has not gone wrong"


def test_a_filter_that_drops_something_has_a_card_with_clips_on_both_sides(root: Path, browser: Browser) -> None:
    page = browser.new_page()
    page.goto((root / "report.html").as_uri())
    card = page.get_by_label("text_area", exact=True)
    expect(card.locator(".threshold")).to_have_text("0.07")
    kept, dropped = (card.locator(f".edge .{look} .value").all_inner_texts() for look in ("kept", "dropped"))
    assert max(map(float, kept)) <= 0.07 < min(map(float, dropped))
    page.close()


def test_a_gate_has_a_card_with_clips_that_it_stopped(tmp_path: Path, browser: Browser) -> None:
    made = make_dataset(tmp_path / "data", change=lambda i, row: row.update(gate="text_area" if i < 3 else None))
    decide(str(made), RULES, "default")
    write_report(str(made), "default")
    page = browser.new_page()
    page.goto((made / "report.html").as_uri())
    card = page.get_by_label("gate:text_area", exact=True)
    expect(card.locator("[data-test=alone]")).to_have_text("3")
    expect(card.locator(".edge .dropped img")).to_have_count(3)
    page.close()


def test_the_axis_of_counts_follows_the_scale_of_the_bars() -> None:
    drawn = histogram({"low": 0.0, "high": 1.0, "clips": [4_000_000, 1, 1], "kept": [0, 0, 0]})
    assert drawn["root"]
    heights = {level["text"]: level["y"] for level in drawn["counts"]}
    assert heights == pytest.approx({"400k": 100 * 0.1**0.5, "2M": 100 * 0.5**0.5, "4M": 100})


def test_a_report_that_the_next_one_overtakes_ends_silently(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def overtaken() -> None:
        later = threading.Thread(target=as_owner_of_report, args=(storage, "default", lambda: None))
        later.start()
        later.join()
        storage.write("report.html", b"outdated")

    storage = Storage(tmp_path)
    as_owner_of_report(storage, "default", overtaken)
    assert (storage.exists("report.html"), caplog.text) == (False, "")

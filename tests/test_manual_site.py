"""The manual's site has every page, and its generated references follow the code."""

import functools
import http.server
import json
import re
import threading
import tomllib

import click
import pytest
from playwright.sync_api import expect

from model.training.run_file.config_file import parse_config, render
from tests import manual_site
from tests.manual_site import PAGES, ROOT, SETTINGS
from tests.reference_pages import commands, environment, run_file

pytestmark = pytest.mark.quick


def test_the_navigation_has_every_page_once():
    navigation = json.dumps(tomllib.loads(SETTINGS.read_text())["project"]["nav"])
    listed = re.findall(r'"([^"]+\.md)"', navigation)
    assert sorted(listed) == sorted(page.relative_to(ROOT).as_posix() for page in PAGES), f"edit {SETTINGS}"


def test_a_broken_link_and_a_file_from_another_host_are_faults(tmp_path):
    (tmp_path / "other.html").write_text('<h2 id="there">')
    (tmp_path / "index.html").write_text(
        '<a href="other.html#there"><a href="https://example.org/"><a href="other.html#gone">'
        '<img src="gone.png"><link href="//example.org/font.css">'
    )
    assert set(manual_site.faults(tmp_path)) == {
        "index.html links to other.html#gone, which is not there",
        "index.html links to gone.png, which is not there",
        "index.html loads //example.org/font.css",
    }


def test_a_flag_is_listed_with_its_help_default_and_choices():
    @click.command(help="Cut *.mp4 into <name>.\n\n\b\ncut --mode a")
    @click.option("--mode", type=click.Choice(["a", "b"]), default="a", show_default=True, help="Unlike --fast.")
    @click.option("--secret", hidden=True)
    def cut(): ...

    section = commands.section(click.Context(cut, info_name="cut"))
    assert "| `--mode` | Unlike `--fast`. [default: a] One of `a`, `b`. |\n" in section
    assert "Cut &#42;.mp4 into &#60;name>.\n\n```text\ncut --mode a\n```" in section
    assert "--secret" not in section


def test_every_key_of_a_resolved_run_file_is_listed():
    resolved = render(parse_config("{output: a, data: {shards: [b]}, stages: [{preset: camera-zooming}]}"))
    listed = set(re.findall(r"[`.](\w+)(?=`)", run_file.keys())) | set(re.findall(r"## (\w+)", run_file.keys()))
    weights_of_captions = {"spatial", "temporal", "merged"}
    assert set(re.findall(r"^[ -]*(\w+):", resolved, re.M)) - listed == weights_of_captions


def test_variables_are_found_where_they_are_read_and_not_where_they_are_set():
    source = """NAME = "B"
os.environ.get("A"), os.environ[NAME], "C" in os.environ, os.getenv("D"), click.option(envvar="E")
os.environ["SET"] = os.environ.setdefault("DEFAULT", "CLIPMILL_F")"""
    assert set(environment.names_read(source)) == {"A", "B", "C", "D", "E", "CLIPMILL_F"}
    old = "| `LONG_GONE` | ... |\n| `TMPDIR` | Room. |\n"
    rows = environment.variables(old, old)
    assert "LONG_GONE" not in rows
    assert "| `TMPDIR` | Room. |" in rows
    assert "| `CLIPMILL_TOKEN` | Read in `" in rows


def test_the_messages_on_the_troubleshooting_page_are_in_the_code():
    headings = re.findall(r"^### .*", (ROOT / "docs/troubleshooting.md").read_text(), re.M)
    missing = set(re.findall(r"`([^`]+)`", "\n".join(headings)))
    assert missing
    for package in ("clipmill", "curation", "workers", "pipelines", "model"):
        for path in ROOT.glob(f"{package}/**/*.py"):
            source = re.sub(r'"\s*\n\s*f?"', "", path.read_text())  # joins the lines of a long message
            missing = {message for message in missing if message not in source}
    assert not missing


@pytest.mark.long
def test_the_search_finds_a_flag_and_asks_no_other_host(browser, tmp_path):
    assert manual_site.build(tmp_path / "site") == []
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        origin, elsewhere = f"http://127.0.0.1:{server.server_port}/", []

        def refuse(route):
            elsewhere.append(route.request.url)
            route.abort()

        page = browser.new_page()
        page.context.route(lambda url: not url.startswith(origin), refuse)
        try:
            page.goto(origin + "site/index.html")
            page.get_by_role("button", name="Search").click()
            page.get_by_placeholder("Search").fill("--lpips")  # a rare word, since only ten results are shown at first
            page.locator("a[href*='commands.html'][href$='#clipmill-evaluate-likeness']").click()
            expect(page.locator("#clipmill-evaluate-likeness")).to_be_in_viewport(timeout=60_000)
        finally:
            server.shutdown()
    assert not elsewhere

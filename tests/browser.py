"""A real Chromium for the tests of pages: the system's own, found on the path, without network beyond this machine."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import Browser, sync_playwright

# The shell, without the windows that nobody sees here, takes little more than half of the processor time.
_NAMES = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
_FLAGS = ["--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking"]
# While a page of a server is open, the next one finds its scripts compiled.
_FLAGS += ["--process-per-site"]
# No page lives long enough to gain from optimised code.
_FLAGS += ["--js-flags=--max-optimized-bytecode-size=0 --no-maglev --single-threaded-gc --min-semi-space-size=64"]


@contextmanager
def chromium() -> Iterator[Browser]:
    """Chromium through Playwright. Fails the test, with the way out, where there is none."""
    path = next(filter(None, map(shutil.which, _NAMES)), None)
    if path is None:
        pytest.fail("no Chromium here: apt-get install chromium-headless-shell (deploy/system-packages.sh does it)")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=_FLAGS)
        try:
            yield browser
        finally:
            browser.close()

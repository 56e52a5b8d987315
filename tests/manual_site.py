"""The manual as a site with search: `make docs`.

Zensical builds it from the repository's Markdown. It reads every file below the folder that it is given, and a
checkout also holds datasets and secrets, so it gets a copy of the pages and of the files that they link to.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[1]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted(ROOT.glob("docs/**/*.md"))]
SETTINGS = ROOT / "docs/site/zensical.toml"
_STYLE = ROOT / "docs/site/extra.css"
_LINKED_FILE = re.compile(r"\]\(([^)#\s]+)")


def build(site: Path) -> list[str]:
    """Write the site into this folder, in place of an earlier one. Returns what is wrong with it."""
    with tempfile.TemporaryDirectory() as temporary:
        project = Path(temporary)
        shutil.copy(SETTINGS, project)
        for file in _published_files():
            copy = project / "pages" / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project).returncode:
            return ["Zensical could not build the site: see its messages above"]
        shutil.rmtree(site, ignore_errors=True)
        shutil.copytree(project / "site", site)
    return list(faults(site))


def _published_files() -> set[Path]:
    files = {*PAGES, _STYLE}
    for page in PAGES:
        for link in _LINKED_FILE.findall(page.read_text()):
            if (target := (page.parent / link).resolve()).is_file():
                files.add(target)
    return files


def faults(site: Path) -> Iterator[str]:
    """Yield each link of the built pages that leads nowhere, and each thing that they load from another host."""
    pages = {path: _Page(path) for path in sorted(site.resolve().rglob("*.html"))}
    for path, page in pages.items():
        name = path.relative_to(site.resolve())
        for tag, address in page.addresses:
            url = urlsplit(address)
            if url.scheme or url.netloc:
                if tag != "a":
                    yield f"{name} loads {address}"
            elif path.name != "404.html":  # its links start at the server's root, which is not known here
                target = (path.parent / unquote(url.path)).resolve() if url.path else path
                lacks_anchor = url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors
                if not target.exists() or lacks_anchor:
                    yield f"{name} links to {address}, which is not there"


class _Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.addresses: set[tuple[str, str]] = set()
        self.anchors: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in ("href", "src"):
                self.addresses.add((tag, value))
            elif value and name == "id":
                self.anchors.add(value)


if __name__ == "__main__":
    if found := build(ROOT / "build/site"):
        sys.exit("\n".join(found))
    print("The site is in build/site. Its search needs a server: python3 -m http.server -b 127.0.0.1 -d build/site")

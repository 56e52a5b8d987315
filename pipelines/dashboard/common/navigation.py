"""The links to a dataset's pages, grouped by the steps of the work."""

from urllib.parse import quote

from pipelines.dashboard.common.registry import Registry
from pipelines.report import figures

STEPS = {
    "Curate": {"/live": "Live", "/errors": "Errors"},
    "Filter": {"/statistics": "Statistics", "": "Decide", "/balance": "Balance", "/compare": "Compare"},
    "Check": {"/browse": "Browse", "/review": "Review", "/marks": "Marks"},
    "Deliver": {"/shards": "Shards", "/export": "Export"},
}


def dataset_link(name: str, base: str = "") -> str:
    """Return the path of a dataset's first page, which those of its other pages begin with.

    `base`: what the dashboard is mounted under. NiceGUI's own links get that by themselves.
    """
    return f"{base}/d/{quote(name)}"


def navigation(registry: Registry, name: str, here: str, base: str, home: str) -> str:
    """Return the HTML for the page `here`. It leads to all datasets if that page has a name, or there are several."""
    return links(name, here, base, home or ("Datasets" if len(registry) > 1 else ""), registry.train_link)


def links(name: str, here: str, base: str, home: str, train_link: str) -> str:
    """Return the same HTML without a registry. With a `train_link`, Train is the last step."""
    template = figures.environment().get_template("dashboard/common/navigation.html.j2")
    train = train_link.format(dataset=name)
    return template.render(steps=STEPS, base=base, name=name, here=here, home=home, train=train)

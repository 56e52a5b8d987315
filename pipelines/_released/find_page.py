"""The dashboard's Find page, whose searches are Browse's now."""

from collections.abc import Mapping

from nicegui import ui

from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.view import search_in_browse


class FindPage:
    """Leads to Browse with the same query: `words`, `not` and `like`."""

    def __init__(self, dataset: OpenDataset, query: Mapping[str, str], base: str) -> None:
        self._target = f"/d/{dataset.name}/browse?{search_in_browse(query)}"  # NiceGUI puts `base` before it

    async def start(self) -> None:
        ui.navigate.to(self._target)

    search = start

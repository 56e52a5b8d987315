"""A tab that is closed while its export runs."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from nicegui import Client, core, ui

from pipelines.dashboard.common.page import background


def test_the_work_is_finished_and_nothing_is_drawn_or_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    closed, written = threading.Event(), []

    async def export(client: Client) -> None:
        with client:
            await background(lambda: written.append(closed.wait(60)))
            ui.notify("exported")

    async def close_meanwhile() -> bool:
        monkeypatch.setattr(core, "loop", asyncio.get_running_loop())
        client = Client(ui.page("/closed"))
        handler = asyncio.create_task(export(client))
        await asyncio.sleep(0)
        client.delete()
        closed.set()
        await asyncio.wait([handler])
        return handler.cancelled()

    with ThreadPoolExecutor(1) as pool:  # Playwright has an event loop running in this thread
        assert pool.submit(asyncio.run, close_meanwhile()).result()
    assert written == [True]
    assert caplog.records == []

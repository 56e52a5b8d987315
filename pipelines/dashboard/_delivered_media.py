"""Videos of clips as they are exported, or in a codec that a browser plays, made when a page asks for them."""

import asyncio
from collections import OrderedDict
from typing import Any

from fastapi import Request
from fastapi.concurrency import run_in_threadpool

from curation.clips.delivery import Delivery
from curation.clips.render import render
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.media import clip_media
from pipelines.catalog.words.display import for_player

_KEPT_BYTES = 128 << 20


class DeliveredVideos:
    """Renders one video at a time, and keeps the latest ones: a player asks for each in several ranges."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._kept: OrderedDict[tuple[str, str, Delivery], bytes] = OrderedDict()

    async def get(self, request: Request, dataset: Dataset, row: dict[str, Any], delivery: Delivery) -> bytes | None:
        """The mp4; None if the browser no longer waits at its turn, as when the pointer has moved to another tile.

        Raises:
            CannotDecode: the stored clip is missing or damaged.
        """
        key = dataset.storage.uri, row["clip_id"], delivery
        if key in self._kept:
            self._kept.move_to_end(key)
            return self._kept[key]
        async with self._turn:
            if key not in self._kept and not await request.is_disconnected():
                stored = await run_in_threadpool(clip_media, dataset, row)
                self._kept[key] = await run_in_threadpool(render, stored, for_player(delivery))
                while len(self._kept) > 1 and sum(map(len, self._kept.values())) > _KEPT_BYTES:
                    self._kept.popitem(last=False)
            return self._kept.get(key)

"""Azure's file system, with URLs that keep their account and keys that keep every character."""

import atexit
import logging
import re
import weakref
from typing import Any

import fsspec

from curation.fetch.store_urls import AZURE, StoreUrl, connected_account

# At INFO, the level of our own progress, Azure's client logs every request with all of its headers.
if logging.getLogger("azure").level == logging.NOTSET:
    logging.getLogger("azure").setLevel(logging.WARNING)


class AzureFiles(fsspec.get_filesystem_class("abfs")):  # type: ignore[misc]
    """`url_account` is the account that the user's URL names, as opposed to one from the environment."""

    def __init__(self, url_account: str | None = None, **options: Any) -> None:
        connected = connected_account()
        if url_account and connected and url_account != connected:
            raise ValueError(
                f"the URL names the account {url_account}, but Azure's connection string is for {connected}; "
                "correct the URL, or unset AZURE_STORAGE_CONNECTION_STRING"
            )
        super().__init__(**options)
        self._url_account = url_account
        # adlfs's finalizers need fsspec's loop. At exit they would run after it has stopped, and print a traceback.
        for reference in weakref.getweakrefs(self):
            if isinstance(reference.__callback__, weakref.finalize):
                atexit.register(reference.__callback__)

    @classmethod
    def at(cls, url: str, account: str | None) -> tuple[AzureFiles, str]:
        """Return the file system of a URL, and the path in it."""
        return cls(account, **cls._get_kwargs_from_urls(url)), cls._strip_protocol(url)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        """adlfs reads a path as a web address, and would drop all that follows a `#`."""
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        start = re.split("[?#]", path)[0]
        return super()._strip_protocol(start) + path.removeprefix(start)

    def unstrip_protocol(self, name: str) -> str:
        container, slash, key = self._strip_protocol(name).partition("/")
        return str(StoreUrl(AZURE, self._url_account, container, slash + key))

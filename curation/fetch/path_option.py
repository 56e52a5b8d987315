"""The type of command-line paths that must be on this machine. Both the curation and the model commands use it."""

import os
from typing import Any

import click

from curation.fetch.location import local_path


class LocalPath(click.Path):
    """A `click.Path` that refuses URLs, where `s3://bucket/x` would silently become a local folder named `s3:`.

    A `file://` URL is the path that it names.
    """

    def convert(self, value: str | os.PathLike[str], param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = local_path(os.fspath(value))
        if path is None:
            self.fail(f"{value} is a URL, but this takes only a local path. Use a local copy or a mount.", param, ctx)
        return super().convert(path, param, ctx)

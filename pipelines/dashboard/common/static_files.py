"""The files in each page's static/. Their links hold a hash of them all, so a browser keeps them until they change."""

import hashlib
from functools import cache
from pathlib import Path

import nicegui
from fastapi import HTTPException
from fastapi.responses import Response

_FOLDER = Path(__file__).parents[1]
_ECHARTS = Path(nicegui.__file__).with_name("elements") / "echart" / "dist"  # served as echarts/
_MEDIA_TYPES = {".js": "text/javascript", ".css": "text/css"}


def static_link(base: str) -> str:
    """The URL path of the folder, in a dashboard that is served below `base`."""
    return f"{base}/static/{_version()}"


def static_file(version: str, name: str) -> Response:
    """Answer a request for a file of the folder."""
    if version != _version() or name not in _files():
        raise HTTPException(404, "this dashboard has no such file; reload the page")
    headers = {"Cache-Control": "private, max-age=31536000, immutable"}
    return Response(_files()[name], media_type=_MEDIA_TYPES[Path(name).suffix], headers=headers)


@cache
def _files() -> dict[str, bytes]:
    paths = sorted(path for path in _FOLDER.glob("*/static/*") if path.suffix in _MEDIA_TYPES)
    own = {path.relative_to(_FOLDER).as_posix(): path.read_bytes() for path in paths}
    return own | {f"echarts/{path.name}": path.read_bytes() for path in sorted(_ECHARTS.glob("*.js"))}


@cache
def _version() -> str:
    return hashlib.sha256(repr(_files()).encode()).hexdigest()[:12]

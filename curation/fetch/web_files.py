"""fsspec's file system for web servers, with requests as curl sends them: spelled as given, and through proxies."""

import re
from typing import Any
from urllib.parse import quote, urljoin

from aiohttp import ClientHandlerType, ClientRequest, ClientResponse, ClientTimeout
from fsspec.implementations.http import HTTPFileSystem
from yarl import URL

from curation.fetch.proxies import proxy_for

_PARTS = re.compile(r"([^/]*//[^/?#]*)([^?#]*)([^#]*)")
_ALLOWED = "%/:=&?~+!$,;'@()*[]|"


class WebFiles(HTTPFileSystem):  # type: ignore[misc]
    """Options that the user has configured for fsspec's `http` hold for it too."""

    def __init__(self, silent_s: float, client_kwargs: dict[str, Any] | None = None, **options: Any) -> None:
        """`silent_s`: after which a server that sends nothing is given up."""
        timeout = ClientTimeout(total=None, sock_connect=silent_s, sock_read=silent_s)
        ours = {"timeout": timeout, "requote_redirect_url": False, "middlewares": (_route,)}
        options.setdefault("retries", 0)  # our own retries pause all requests to a server, and give up a silent one
        super().__init__(client_kwargs=ours | (client_kwargs or {}), **options)

    def encode_url(self, url: str) -> URL:
        return exact_url(url)


def exact_url(url: str) -> URL:
    """Escape only what a request cannot hold. A signature covers a URL's spelling, so `%2F` must not become `/`."""
    if (parts := _PARTS.match(url)) is None:
        return URL(url)
    origin, path, query = parts.groups()
    if re.search(r"/\.\.?(/|$)", path):
        path = urljoin("/", path)
    target = quote(re.sub("%(?![0-9A-Fa-f]{2})", "%25", path + query), _ALLOWED, errors="surrogateescape")
    return URL(f"{URL(origin)}{target}", encoded=True)


async def _route(request: ClientRequest, send: ClientHandlerType) -> ClientResponse:
    """Every request passes here, also each one after a redirect."""
    request.url = exact_url(str(request.url))
    if request.proxy is None and (proxy := proxy_for(str(request.url))):
        if not proxy.lower().startswith("http"):
            raise OSError(f"only HTTP proxies are supported, not {URL(proxy).scheme}; set {request.url.scheme}_proxy")
        request.update_proxy(URL(proxy), None, None)
    return await send(request)

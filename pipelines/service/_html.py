"""A page of the service, from its template."""

from typing import Any

from starlette.requests import Request
from starlette.responses import HTMLResponse

from pipelines.report import figures

_POLICY = {
    "Content-Security-Policy": "default-src 'self'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self' data:; frame-ancestors 'none'; object-src 'none'; base-uri 'self'; form-action 'self'",
    "Cache-Control": "no-store",
}


def render(request: Request, name: str, /, **values: Any) -> str:
    """The template's links begin with `root`, the path of the public URL."""
    template = figures.environment().get_template(f"service/{name}.html.j2")
    return template.render(root=request.scope.get("root_path", ""), **values)


def html_page(request: Request, name: str, /, status: int = 200, **values: Any) -> HTMLResponse:
    """Return a whole page, which may load nothing from elsewhere."""
    return HTMLResponse(render(request, name, **values), status, _POLICY)

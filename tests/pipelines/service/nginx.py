"""nginx on 127.0.0.1 with the configuration of deploy/, and a command of Clipmill behind it."""

import os
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page

from pipelines.service.auth.tokens import TokenStore
from tests.pipelines.dashboard.pages import WAIT_MS
from tests.pipelines.service.service_rig import free_port
from tests.pipelines.service.test_service_https import certify

CONFIGURATION = Path(__file__).parents[3] / "deploy/nginx/clipmill.conf"
_MAIN = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    include clipmill.conf;
}
"""
_WITH_FAKE_RAY = """
from pipelines.job.cluster import ray_jobs
from tests.pipelines.fake_ray import FakeRay
ray_jobs.RayJobs = lambda address: FakeRay()
from pipelines.commands.main import main
main()
"""
_START_S = 120


@dataclass(frozen=True)
class Proxied:
    """`url` is the public one, and `direct` Clipmill's own. The `tokens` are by role."""

    url: str
    direct: str
    certificate: Path
    tokens: dict[str, str]
    pid: int

    def http(self, role: str = "") -> httpx.Client:
        headers = {"Authorization": f"Bearer {self.tokens[role]}"} if role else {}
        trusted = ssl.create_default_context(cafile=self.certificate)
        return httpx.Client(base_url=self.url, headers=headers, verify=trusted, timeout=_START_S, trust_env=False)

    @contextmanager
    def logged_in(self, browser: Browser, path: str, role: str = "submit") -> Iterator[Page]:
        """The page at `path`, after the log-in. The test fails if a request leaves the public URL or a script fails."""
        faults: list[str] = []
        with browser.new_context(ignore_https_errors=True, viewport={"width": 1400, "height": 900}) as context:
            context.set_default_timeout(WAIT_MS)
            page = context.new_page()
            inside = (f"{self.url}/", "data:", "blob:")
            page.on("request", lambda each: each.url.startswith(inside) or faults.append(each.url))
            page.on("pageerror", lambda error: faults.append(str(error)))
            page.goto(self.url + path)
            page.get_by_label("Token").fill(self.tokens[role])
            page.get_by_role("button", name="Log in").click()
            page.wait_for_url(lambda url: "/login" not in url)
            try:
                yield page
            except Exception:
                print(faults, page.inner_text("body"))
                raise
        assert faults == []


@contextmanager
def behind_nginx(
    folder: Path, arguments: Sequence[object], *, like_jupyter: bool = False, has_ray: bool = False
) -> Iterator[Proxied]:
    """Run `clipmill ARGUMENTS`. Unless it `has_ray`, it gets one that runs nothing.

    Args:
        like_jupyter: the proxy removes the path and names it in a header. It also keeps the host name to itself.
    """
    certificate, key = certify(folder)
    outer, inner = free_port(), free_port()
    changes = {
        "listen 443": f"listen 127.0.0.1:{outer}",
        "/etc/clipmill/cert.pem": str(certificate),
        "/etc/clipmill/key.pem": str(key),
        "127.0.0.1:8080": f"127.0.0.1:{inner}{'/' if like_jupyter else ''}",
    }
    if like_jupyter:
        changes["Host $host"] = "X-Forwarded-Prefix /clipmill"
    text = CONFIGURATION.read_text()
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    (folder / "clipmill.conf").write_text(text)
    (folder / "nginx.conf").write_text(_MAIN)
    nginx = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if nginx is None:
        pytest.fail("no nginx: apt-get install nginx (deploy/system-packages.sh does it)")
    store = TokenStore(folder / "tokens.json")
    tokens = {role: store.make(role, role) for role in ("read", "submit", "admin")}
    url = f"https://127.0.0.1:{outer}/clipmill"
    program = ["-m", "pipelines.commands.main"] if has_ray else ["-c", _WITH_FAKE_RAY]
    command = [sys.executable, *program, *arguments, "--port", inner, "--public-url", url]
    with (
        _listening(command, inner, CLIPMILL_TOKENS=str(store.path)) as pid,
        _listening([nginx, "-p", folder, "-c", folder / "nginx.conf"], outer),
    ):
        yield Proxied(url, f"http://127.0.0.1:{inner}", certificate, tokens, pid)


@contextmanager
def _listening(command: Sequence[object], port: int, **environment: str) -> Iterator[int]:
    process = subprocess.Popen(list(map(str, command)), env=os.environ | environment)
    try:
        deadline = time.monotonic() + _START_S
        while True:
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
                break
            assert process.poll() is None, command
            assert time.monotonic() < deadline, command
            time.sleep(0.1)
        yield process.pid
    finally:
        process.kill()
        process.wait()

"""`clipmill dashboard`: choose thresholds on a web page, or watch a training run."""

from __future__ import annotations

import socket
import sys
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import quote

import click

from pipelines.catalog.dataset import Dataset
from pipelines.commands._access import open_tokens, public_url_option

if TYPE_CHECKING:
    from pipelines.dashboard.common.proxy import PublicUrl


@click.command("dashboard")
@click.argument("datasets", nargs=-1, required=True, metavar="DATASET|RUN...")
@click.option("--port", type=click.IntRange(0, 65535), default=8080, show_default=True, help="0: any free port.")
@public_url_option
def dashboard_command(datasets: tuple[str, ...], port: int, public: PublicUrl | None = None) -> None:
    """Serve a page on which the thresholds of each DATASET are chosen, saved and exported.

    A RUN is the output folder or URL of `clipmill train`. It gets a live page, and its datasets are shown too.

    It listens on 127.0.0.1 only. From elsewhere, forward the port: ssh -L 8080:127.0.0.1:8080 HOST

    Once `clipmill token make` has made a token, you log in with one. Behind a proxy, also give --public-url.
    """
    from pipelines.dashboard.run.folder import is_run

    runs = []
    for dataset in datasets:
        try:
            said = None if Dataset(dataset).storage.exists() else f"{dataset} does not exist"
            if said is None and is_run(dataset):
                runs.append(dataset)
        except (OSError, ValueError, ImportError) as error:
            said = f"{dataset}: {error}"
        if said is not None:
            click.echo(f"error: {said}", err=True)
            sys.exit(2)
    tokens = open_tokens(f"{public} can be reached from other machines" if public else "")
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            click.echo(f"error: port {port} is taken; choose another with --port, or --port 0 for any", err=True)
            sys.exit(2)
        port = probe.getsockname()[1]
    from pipelines.dashboard.common.registry import Runs
    from pipelines.dashboard.server import serve  # takes seconds, for which nobody waits to be refused
    from pipelines.service.auth.login import require_login

    guard = partial(require_login, tokens=tokens, https=bool(public and public.is_https), require_token=bool(public))
    first_page = f"r/{quote(next(iter(Runs(runs).listed())))}" if datasets[0] in runs else ""
    local = f"http://127.0.0.1:{port}/"
    address = f"{public}/{first_page}   through a proxy to {local}" if public else local + first_page
    announce = partial(click.echo, f"{address}   (Ctrl-C ends it)")
    roots = [dataset for dataset in datasets if dataset not in runs]
    serve(roots, port=port, on_listening=announce, runs=runs, public=public, guard=guard)

"""`clipmill serve` and `clipmill token`: the service, and who may use it."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path
from typing import TYPE_CHECKING

import click

from curation.fetch.path_option import LocalPath
from curation.lists.numbers import size_bytes, write_bytes
from pipelines.commands._access import open_tokens, public_url_option
from pipelines.commands._ray_dashboard import use_dashboard
from pipelines.commands.curate import refuse
from pipelines.job.cluster.ray_jobs import DEFAULT_ADDRESS
from pipelines.service.jobs.record import UPLOAD_LIMIT

if TYPE_CHECKING:
    from pipelines.dashboard.common.proxy import PublicUrl

_SETTINGS = {"help_option_names": ["-h", "--help"]}


def _size(text: str) -> int:
    return 0 if text == "0" else size_bytes(text)


@click.command("serve", context_settings=_SETTINGS)
@click.argument("datasets", metavar="DATASETS")
@click.option(
    "--input", "inputs", multiple=True, metavar="ROOT", help="Folder or URL that jobs may read from; repeatable."
)
@click.option("--web", is_flag=True, help="Also allow inputs from http(s) servers with public addresses.")
@click.option("--allow-yt-dlp", "pages", is_flag=True, help="Fetch the videos of allowed web pages with yt-dlp.")
@click.option("--address", metavar="URL", envvar="RAY_API_SERVER_ADDRESS", default=DEFAULT_ADDRESS, show_default=True,
              help="Address of the cluster's Ray dashboard.")  # fmt: skip
@click.option("--running", type=click.IntRange(1), default=2, show_default=True, help="Jobs that may run at once.")
@click.option("--installed", is_flag=True, help="Use the clipmill that is installed on the cluster.")
@click.option("--host", default="127.0.0.1", show_default=True, help="Address to listen on; others need a token.")
@click.option("--port", type=click.IntRange(0, 65535), default=8080, show_default=True, help="0: any free port.")
@click.option("--certificate", type=LocalPath(exists=True, path_type=Path), help="For https: PEM file of the chain.")
@click.option("--key", type=LocalPath(exists=True, path_type=Path), help="For https: PEM file of the private key.")
@click.option("--require-token", is_flag=True, help="Refuse to start without a token, also on 127.0.0.1.")
@public_url_option
@click.option("--upload-limit", type=_size, metavar="SIZE", default=write_bytes(UPLOAD_LIMIT), show_default=True,
              help="What each user may upload, to all their jobs together. 0: no uploads.")  # fmt: skip
@click.option(
    "--allow-scorer",
    "scorers",
    multiple=True,
    metavar="MODULE:NAME",
    help="A scorer that jobs may name, besides the installed ones; repeatable.",
)
def serve_command(
    datasets: str, inputs: tuple[str, ...], web: bool, address: str, running: int, installed: bool, host: str,
    port: int, certificate: Path | None, key: Path | None, require_token: bool = False, scorers: tuple[str, ...] = (),
    pages: bool = False, public: PublicUrl | None = None, upload_limit: int = UPLOAD_LIMIT,
) -> None:  # fmt: skip
    """Serve jobs on a Ray cluster over HTTP, with a page for them and the dashboard of their results.

    Every job gets a folder below DATASETS (a folder that all nodes share, or a URL). The service can be killed and
    restarted at any time.

    Once `clipmill token make` has made a token, every request needs one. Any other address than 127.0.0.1, and
    --public-url, need a token from the start.
    """
    from curation.dataset.telemetry import log_to_stderr
    from curation.fetch.input_policy import InputPolicy
    from pipelines.errors import Refused
    from pipelines.job.cluster.ray_jobs import RayJobs
    from pipelines.job.output import locked
    from pipelines.service.app import LOOPBACK, serve
    from pipelines.service.jobs.manager import Jobs

    why_needed = ""
    if require_token:
        why_needed = "--require-token is set"
    elif public is not None or host not in LOOPBACK:
        why_needed = f"{public or host} can be reached from other machines"
    tokens = open_tokens(why_needed)
    if (certificate is None) != (key is None):
        refuse("--certificate and --key go together")
    if certificate is not None:
        try:
            ssl.create_default_context(ssl.Purpose.CLIENT_AUTH).load_cert_chain(certificate, key)
        except OSError as error:
            refuse(f"--certificate {certificate} --key {key}: not a certificate and its key ({error})")
    use_dashboard(address)
    port = _free_port(host, port)
    log_to_stderr()
    try:
        policy = InputPolicy.of(inputs, web, pages)
        jobs = Jobs(
            datasets,
            RayJobs(address),
            policy,
            limit=running,
            installed=installed,
            scorers=scorers,
            upload_limit=upload_limit,
        )
        with locked(jobs.root):  # a second service would start every job a second time
            url = f"{'https' if certificate else 'http'}://{host}:{port}/"
            if public is not None:
                url = f"{public}/   through a proxy to {url}"
            click.echo(f"{url}   (Ctrl-C stops the service; jobs keep running)")
            serve(
                jobs, tokens, host=host, port=port, certificate=certificate, key=key, require_token=bool(why_needed),
                public_url=public,
            )  # fmt: skip
    except (OSError, ValueError, Refused) as error:
        refuse(f"{datasets}: {error}")


@click.group("token", context_settings=_SETTINGS)
def token_command() -> None:
    """Make and revoke the tokens of `clipmill serve` and `dashboard`. They are kept, hashed, in $CLIPMILL_TOKENS."""


@token_command.command()
@click.argument("name")
@click.option("--role", type=click.Choice(["read", "submit", "admin"]), default="submit", show_default=True,
              help="read: see everything. submit: also manage own jobs. admin: manage all jobs.")  # fmt: skip
@click.option(
    "--days", type=click.FloatRange(min=0, min_open=True, max=36500), help="Days until it expires (default: never)."
)
def make(name: str, role: str, days: float | None) -> None:
    """Make a token for NAME and print it. It is not shown again."""
    from pipelines.service.auth.tokens import TokenError, TokenStore, default_path
    from pipelines.service.jobs.record import is_job_id

    if not is_job_id(name):
        refuse(f"{name!r} is not a name: letters, digits, '_', '.' and '-', at most 100")
    try:
        click.echo(TokenStore(default_path()).make(name, role, days))  # type: ignore[arg-type]
    except (TokenError, OSError) as error:
        refuse(str(error))


@token_command.command()
@click.argument("name")
def revoke(name: str) -> None:
    """Revoke NAME's token. A running service refuses it from the next request on."""
    from pipelines.service.auth.tokens import TokenError, TokenStore, default_path

    try:
        TokenStore(default_path()).revoke(name)
    except (TokenError, OSError) as error:
        refuse(str(error))
    click.echo(f"revoked {name}")


@token_command.command("list")
def list_tokens() -> None:
    """Print name, role and expiry of every token."""
    from pipelines.service.auth.tokens import TokenError, TokenStore, default_path

    try:
        for token in TokenStore(default_path()).tokens():
            click.echo(f"{token.name}  {token.role:6}  {'expired' if token.expired else token.expires or 'no expiry'}")
    except TokenError as error:
        refuse(str(error))


def _free_port(host: str, port: int) -> int:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
            return int(probe.getsockname()[1])
    except OSError as error:
        refuse(f"{host}:{port}: {error.strerror or error}; choose another with --host and --port")

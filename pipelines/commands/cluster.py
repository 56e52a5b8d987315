"""`clipmill cluster`: run the head of a Ray cluster on this machine, or join one."""

import os
import re
import signal
import sys
import time
from contextlib import suppress

import click

from curation.addresses import why_not_head
from curation.cluster.connection import (
    NO_RAY,
    START_ATTEMPTS,
    TIMED_OUT,
    explained,
    is_on_loopback,
    knock,
    make_token,
    resolved,
    temporary_folder,
    token_path,
)
from pipelines.commands.curate import refuse
from pipelines.job.cluster.node import PORTS, Node, is_free

_PORT_RANGE = f"{PORTS[0]} to {PORTS[-1]}"
_DRAIN_S = 25.0  # the shortest notice of a spot machine is 30 s
_RETRY_S = 3.0
_ONLY_HERE = "Only this machine can reach it and its head, 127.0.0.1:{port}. To add others, start it with --allow-join"
_COPY_TOKEN = "copy the head's ~/.ray/auth_token to this machine"


@click.command("cluster", context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--cpus", type=click.IntRange(1), help="CPUs to give it (default: all of this machine's).")
@click.option("--gpus", type=click.IntRange(0), help="GPUs to give it (default: all of this machine's).")
@click.option("--port", type=click.IntRange(1, 65535), default=6379, show_default=True, help="Port that nodes join.")
@click.option("--dashboard-port", type=click.IntRange(1, 65535), default=8265, show_default=True, help="Of Ray Jobs.")
@click.option(
    "--allow-join",
    is_flag=True,
    envvar="CLIPMILL_ALLOW_JOIN",
    help="Let other machines join. Ray then listens on all interfaces.",
)
@click.option("--join", metavar="HOST:PORT", help="Add this machine to the cluster of that head instead.")
def cluster_command(
    cpus: int | None, gpus: int | None, port: int, dashboard_port: int, allow_join: bool, join: str | None
) -> None:
    """Run Ray on this machine until interrupted, for `clipmill serve` and `clipmill submit`.

    Ray listens only on 127.0.0.1, and needs the token in ~/.ray/auth_token, which only you can read.

    If the head has --allow-join, another machine joins with --join, once that file is there too. It waits for the
    head, and joins again whenever it loses it. On SIGTERM or Ctrl-C, running work gets 25 seconds to leave it.
    """
    options = [f"--num-{name}={count}" for name, count in (("cpus", cpus), ("gpus", gpus)) if count is not None]
    on_sigterm = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with suppress(KeyboardInterrupt):
            if join:
                _run_worker(_head_address(join, port), options)
            else:
                _run_head(port, dashboard_port, options, is_open=allow_join)
    finally:
        signal.signal(signal.SIGTERM, on_sigterm)


def _run_head(port: int, dashboard_port: int, options: list[str], *, is_open: bool) -> None:
    for each in (port, dashboard_port):
        if each in PORTS or port == dashboard_port:
            why = "is reserved" if each in PORTS else "is given twice"
            refuse(
                f"port {each} {why}: Ray needs two, outside of {_PORT_RANGE}, which its workers use; "
                "choose others with --port and --dashboard-port"
            )
    for each in (port, dashboard_port):
        if not is_free(each):
            refuse(
                f"port {each} is taken: perhaps by a Ray that runs here, or that was ended and takes half a minute; "
                "choose others with --port and --dashboard-port"
            )
    token = make_token()
    click.echo(f"Starting Ray, with the token in {token}")
    head = ["--head", f"--port={port}", "--dashboard-host=127.0.0.1", f"--dashboard-port={dashboard_port}"]
    for attempt in range(1, START_ATTEMPTS + 1):
        with Node([*head, *options], drain_s=0, is_open=is_open) as node:  # no other node can take over from the head
            if started := node.wait_for_start():
                click.echo(f"Ray at http://127.0.0.1:{dashboard_port}   (Ctrl-C stops it)")
                click.echo(_how_to_join(node.ip_address, port) if is_open else _ONLY_HERE.format(port=port))
                node.wait_for_end()
        if started or TIMED_OUT not in node.output or attempt == START_ATTEMPTS:
            break
        click.echo("Ray's start timed out, as it does on a busy machine. Trying again", err=True)
    why = "Ray has stopped" if started else f"Ray did not start: {_error(node.output)}"
    click.echo(f"clipmill: {why}. {_logs()}", err=True)
    sys.exit(NO_RAY)


def _how_to_join(address: str, port: int) -> str:
    host = f"[{address}]" if ":" in address else address
    return f"To add a machine, copy the token there and run: clipmill cluster --join {host}:{port}"


def _logs() -> str:
    return f"Ray's logs are in {temporary_folder()}/ray/session_latest/logs"


def _run_worker(head: str, options: list[str]) -> None:
    token = _place_of_token()
    while True:
        _wait_for_head(head)
        if problem := why_not_head(head):
            refuse(f"--join {problem}")
        with Node([f"--address={head}", *options], _DRAIN_S, is_open=not is_on_loopback(head)) as node:
            if joined := node.wait_for_start():
                click.echo(f"Joined the cluster at {head} as {node.ip_address}   (Ctrl-C leaves it)")
                try:
                    node.wait_for_end()
                except KeyboardInterrupt:
                    click.echo(f"Leaving the cluster: running work has {node.drain_s:g} s to move to other nodes")
                    raise
        if joined:
            why = f"the head has restarted, or cannot reach this machine on ports {_PORT_RANGE}, or Ray died here"
            click.echo(f"Lost the cluster: {why}. {_logs()}, or below the head's TMPDIR. Joining again", err=True)
        elif re.search("AuthenticationError|InvalidAuthToken", node.output):
            refuse(f"the head at {head} refuses the token in {token}: {_COPY_TOKEN}")
        elif "Version mismatch" in node.output:
            refuse(f"{_error(node.output)} Install the head's versions of Clipmill and Python on this machine")
        else:
            click.echo(f"Could not join {head}: {_error(node.output)}. Trying again", err=True)
        time.sleep(_RETRY_S)


def _place_of_token() -> str:
    """The variable or file that holds a worker's token. A new token would be a wrong one, so none is made."""
    if os.environ.get("RAY_AUTH_TOKEN"):
        return "RAY_AUTH_TOKEN"
    path = token_path()
    if not (os.access(path, os.R_OK) and path.read_bytes().strip()):
        refuse(f"no token in {path}: {_COPY_TOKEN}")
    with suppress(OSError):  # a mounted secret is read-only
        path.chmod(0o600)
    return str(path)


def _head_address(given: str, port: int) -> str:
    """The argument of --join as Ray takes it. A host alone gets the port."""
    found = re.fullmatch(r"(?P<host>\[.+\]|[\w.-]+)(:(?P<port>\d+))?", given)
    if not found or int(found["port"] or port) > 65535:
        refuse(f"--join {given}: expected HOST:PORT, as `clipmill cluster` prints it on the head")
    return given if found["port"] or given == "auto" else f"{given}:{port}"


def _wait_for_head(head: str) -> None:
    reported = None
    while True:
        try:
            return knock(resolved(head))
        except OSError as error:
            if (reason := error.strerror or str(error)) != reported:
                hint = ". If it runs, start it with --allow-join" if isinstance(error, ConnectionRefusedError) else ""
                click.echo(f"Waiting for the head at {head}: {reason}{hint}", err=True)
            reported = reason
        time.sleep(_RETRY_S)


def _error(output: str) -> str:
    """The message of the last exception in Ray's output, or else its last line, on one line."""
    last_line = output.strip().rpartition("\n")[2]
    messages = re.split(r"(?m)^[\w.]*(?:Error|Exception): ", output)[1:]
    return explained(" ".join((messages[-1] if messages else last_line).split()).rstrip(".") or "it gave no reason")

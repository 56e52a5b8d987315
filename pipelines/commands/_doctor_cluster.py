"""`clipmill doctor --address`: the checks that a job makes of its nodes, on every node of a cluster."""

import sys
import time
from collections.abc import Sequence
from concurrent.futures import Future, as_completed
from contextlib import ExitStack, suppress

import click

from curation.cluster.connection import NO_RAY, ClusterError, cluster
from curation.fetch.location import local_uri
from curation.plural import plural
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from curation.weights.registry import choose
from pipelines.commands.curate import refuse
from workers.node_check import Needs, check_node, code_digest, marked, model_problems


def check_cluster(address: str, inputs: Sequence[str], output: str | None, profile: str | None) -> bool:
    """Print a line for each node, and return whether all are fit. Nodes download the weights of `profile`."""
    with ExitStack() as stack:
        try:
            stack.enter_context(cluster(address))
        except ClusterError as error:
            click.echo(f"clipmill: {error}", err=True)
            sys.exit(NO_RAY)
        markers = stack.enter_context(marked(Storage(output))) if output else ()
        if output and not markers:
            refuse(f"--output {output}: cannot write there from this machine")
        weights = [each for choice in choose(profile).values() for each in choice.weights] if profile else []
        is_fit = _check_nodes(Needs(code_digest(), markers, [local_uri(uri) for uri in inputs]), weights)
    left_out = [
        option for option, value in (("--input", inputs), ("--output", output), ("--profile", profile)) if not value
    ]
    if left_out:
        click.echo(f"To check more, add {', '.join(left_out)}.")
    return is_fit


def _check_nodes(needs: Needs, weights: Sequence[object]) -> bool:
    from ray.exceptions import RayError

    from curation.cluster.view import ask_node, live_nodes
    from pipelines.job.cluster.membership import ANSWER_S, NO_ANSWER, finding_of

    nodes, asked_at = sorted(live_nodes(), key=lambda node: node.host), time.time()
    click.echo(f"Checking {plural(len(nodes), 'node')}", err=True)
    # Each input is asked for alone, since a job's check forgives one video of several.
    questions = [needs._replace(inputs=[uri]) for uri in needs.inputs] or [needs]
    asked = {ask_node(node.id, check_node, each).future(): node.id for node in nodes for each in questions}
    problems: dict[str, list[str | None]] = {}
    models: dict[str, Future[list[str]]] = {}
    has_gpus = {node.id: node.gpus > 0 for node in nodes}
    with suppress(TimeoutError):
        for answer in as_completed(asked, ANSWER_S):
            node = asked[answer]
            with suppress(RayError):
                finding, clock_problem = finding_of(answer, asked_at)
                problems.setdefault(node, []).extend(
                    [finding.anything, finding.storing, finding.reading, clock_problem]
                )
                if not finding.anything and node not in models:
                    models[node] = ask_node(node, model_problems, weights, has_gpus[node]).future()
    width, failed = max(len(node.host) for node in nodes), 0
    for each in nodes:
        found = problems.get(each.id, [NO_ANSWER.problem])
        try:
            found += models[each.id].result() if each.id in models else []
        except RayError as error:
            found.append(f"failed while its models were checked: {str(error).strip().splitlines()[-1]}")
        lines = [f"FAILED  {without_secrets(line)}" for line in dict.fromkeys(found) if line]
        failed += bool(lines)
        for line in lines or [f"ok      {plural(each.cpus, 'CPU')}, {plural(each.gpus, 'GPU')}"]:
            click.echo(f"  {each.host:{width}}  {line}")
    click.echo(f"\n{len(nodes) - failed} of {plural(len(nodes), 'node is', 'nodes are')} fit")
    return not failed

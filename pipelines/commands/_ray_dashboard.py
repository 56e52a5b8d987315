"""`--address` of the commands that talk to Ray's dashboard."""

import click
from click.core import ParameterSource

from curation.addresses import why_not_dashboard
from curation.environment import in_environment
from pipelines.commands.curate import refuse

_VARIABLE = "RAY_API_SERVER_ADDRESS"


def use_dashboard(address: str) -> None:
    """Refuse an address of the wrong kind, and let one that was typed override the environment.

    Ray's client ignores the address that it is given if RAY_API_SERVER_ADDRESS or RAY_ADDRESS is set, so a job would
    go to another cluster.
    """
    if problem := why_not_dashboard(address):
        refuse(problem)
    context = click.get_current_context(silent=True)
    if context and context.get_parameter_source("address") is ParameterSource.COMMANDLINE:
        context.with_resource(in_environment(_VARIABLE, address))

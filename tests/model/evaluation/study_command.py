"""`clipmill evaluate study`, in this process."""

from typing import Any

from click.testing import CliRunner, Result

from model.commands.evaluate import evaluate


def run(*arguments: Any) -> Result:
    return CliRunner().invoke(evaluate, ["study", *(str(each) for each in arguments)])

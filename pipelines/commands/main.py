"""The `clipmill` command: a table of subcommands, each loaded only when it is called.

A subcommand is a click command that lives beside the code it drives; naming it by string keeps `clipmill --help`
fast and keeps this package from importing `model`.
"""

import atexit
import codecs
import importlib
import io
import os
import shlex
import sys
import unicodedata
from contextlib import suppress
from typing import Any, NoReturn

import click

from curation import machine
from curation.cluster.connection import KEPT, is_chosen
from curation.stored_records import DamagedRecord, NewerFormat
from curation.url_secrets import without_secrets
from curation.version import __version__

# ----------------------------------------------------------------------------------------------------------------------
# Output to a terminal or pipe whose encoding lacks some characters, such as the narrow space in `1 234`.

_HANDLER = "clipmill-nearest"
_LOOK_ALIKES = {"\u2013": "-", "\u2014": "-", "\u2212": "-", "\u00d7": "x", "\u00b7": "-", "\u2192": "->"}
_UNDECODED_BYTES = range(0xDC80, 0xDD00)  # as Python keeps them in a file's name


def tolerate_any_text() -> None:
    """Make standard output and error write a substitute for such a character, instead of failing."""
    codecs.register_error(_HANDLER, _substitute)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
            stream.reconfigure(errors=_HANDLER)


def _substitute(error: UnicodeError) -> tuple[str | bytes, int]:
    """Return a look-alike for a space or a sign. A letter is escaped, so that a file's name stays unambiguous."""
    assert isinstance(error, UnicodeEncodeError)
    character, rest = error.object[error.start], error.start + 1
    if ord(character) in _UNDECODED_BYTES:
        return character.encode("ascii", "surrogateescape"), rest
    plain = _LOOK_ALIKES.get(character) or unicodedata.normalize("NFKC", character)
    return plain.encode("ascii", "backslashreplace").decode(), rest


# ----------------------------------------------------------------------------------------------------------------------

_COMMANDS_BY_TASK: dict[str, dict[str, tuple[str, str]]] = {
    # heading: {name: (module:attribute, one line of help)}
    "Start here": {
        "curate": ("pipelines.commands.curate:command", "turn videos into a dataset of training clips"),
        "dashboard": (
            "pipelines.commands.dashboard:dashboard_command",
            "review, filter, caption and export clips in a browser",
        ),
        "export": ("pipelines.commands.decide:export_command", "write shards, or a folder for a LoRA trainer"),
        "demo": ("pipelines.commands.demo:command", "curate a few real videos and show the report"),
    },
    "Select and correct clips": {
        "decide": ("pipelines.commands.decide:decide_command", "apply filters, and save them as a decision"),
        "browse": ("pipelines.commands._browse:browse", "list clips, filtered and sorted by any column"),
        "find": ("pipelines.commands.find:command", "search clips by text, image or clip"),
        "concept": ("pipelines.commands._concept:command", "score what clips show, by words, examples or a question"),
        "edit": ("pipelines.commands._browse:edit", "keep, drop, tag, trim, crop and caption clips"),
        "marks": ("pipelines.commands._marks:command", "confirm or dismiss logos that recur in several videos"),
        "diff": ("pipelines.commands.decide:diff_command", "compare two decisions"),
        "report": ("pipelines.commands.decide:report_command", "write a decision's statistics to report.html"),
    },
    "Change a dataset": {
        "score": ("pipelines.commands.score:command", "add scores or captions to the clips of a dataset"),
        "join": ("pipelines.commands._join:command", "add columns from a file to the clips, by clip_id"),
        "merge": ("pipelines.commands._merge:command", "combine partitions or unrelated datasets into one"),
        "remove": ("pipelines.commands._remove:remove_command", "take videos out of a dataset, and keep them out"),
        "verify": ("pipelines.commands._verify:command", "check that a dataset or export has all of its clips"),
        "prune": ("pipelines.commands._remove:prune_command", "delete the media of dropped clips, keep their scores"),
    },
    "Run on a cluster": {
        "plan": ("pipelines.commands.plan:plan_command", "estimate the time, nodes and cost of a corpus"),
        "cluster": ("pipelines.commands.cluster:cluster_command", "run Ray on this machine, for serve and submit"),
        "serve": ("pipelines.commands.serve:serve_command", "queue jobs over HTTP, with their dashboards"),
        "token": ("pipelines.commands.serve:token_command", "manage the access tokens of the service"),
        "submit": ("pipelines.commands.submit:submit", "send a job or a training run to the service"),
        "list": ("pipelines.commands.submit:list_jobs", "list submitted jobs"),
        "status": ("pipelines.commands.submit:status", "show the state and progress of a job"),
        "logs": ("pipelines.commands.submit:logs", "print the log of a job"),
        "stop": ("pipelines.commands.submit:stop", "stop a job; it can be resumed"),
        "resume": ("pipelines.commands.submit:resume", "resume a stopped or failed job"),
    },
    "Train a model": {
        "train": ("model.commands.train:train", "train a model on exported shards"),
        "sample": ("model.commands.sample:sample", "generate videos with a model"),
        "evaluate": ("model.commands.evaluate:evaluate", "measure generated videos: FVD, PSNR, human preference"),
        "world": ("model.commands.world:world", "render videos that a tiny model learns, and judge it"),
        "ablate": ("pipelines.commands.ablate:command", "test a threshold by training on subsets"),
    },
    "Set up": {
        "spec": ("pipelines.commands.spec:command", "write and validate job specs"),
        "models": ("pipelines.commands.models:models", "list, check and download model weights"),
        "doctor": ("pipelines.commands._doctor:command", "check this installation and its GPU, for a bug report"),
    },
    "Process single videos": {
        "cuts": ("pipelines.commands.cuts:cuts", "detect shot boundaries in videos"),
        "clip": ("pipelines.commands.clip:clip", "split videos into single-shot clips"),
    },
}
COMMANDS = {name: entry for commands in _COMMANDS_BY_TASK.values() for name, entry in commands.items()}

_ON_A_DATASET = {
    "curate",
    "export",
    *_COMMANDS_BY_TASK["Select and correct clips"],
    *_COMMANDS_BY_TASK["Change a dataset"],
}


def again() -> str:
    """The command that resumes this job: the service's for one of its jobs, else the one that was given."""
    if job := os.environ.get("CLIPMILL_JOB"):
        return f"clipmill resume {job}"
    if any(without_secrets(each) != each for each in sys.argv):
        return "the same command"
    return shlex.join(["clipmill", *sys.argv[1:]])


def _prepare_job(ctx: click.Context) -> None:
    """Shorten the start of `curate`, which is most of a job of one short video."""
    from workers.child import started_ahead

    options = {argument.partition("=")[0] for argument in sys.argv}
    if "--address" not in options and not is_chosen(None) and machine.cpu_count() > 1:
        has_ocr = not any(argument.endswith("scores.text=off") for argument in sys.argv)
        ctx.with_resource(started_ahead(["workers.preload_text" if has_ocr else "workers.preload"]))


def _prepare_process() -> None:
    """Shorten the imports, which are most of a command on a small dataset."""
    from workers.child import collect_rarely

    collect_rarely()
    from curation.dataset.arrow_alone import leave_pandas_out

    leave_pandas_out()


class _LazyGroup(click.Group):
    """A click group whose subcommands are imported on first use. Ctrl-C ends each of them in the same way."""

    def invoke(self, ctx: click.Context) -> Any:
        if not machine.is_supported():
            click.echo(f"clipmill: {machine.USE_WSL}", err=True)
            sys.exit(2)
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            click.echo(f"\nclipmill: interrupted; {KEPT}. Continue with: {again()}", err=True)
            sys.exit(130)
        except (DamagedRecord, NewerFormat) as error:  # any command may meet a stored record
            raise click.ClickException(str(error)) from None

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, attribute = COMMANDS[cmd_name][0].split(":")
        if module.startswith("pipelines"):
            # Read when numpy is imported. OpenBLAS's threads would spin for a third of a second in each process, and
            # no matrix of the curation is large enough for them.
            os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
        if sys.argv[1:2] == [cmd_name]:  # not where another program calls the command
            if cmd_name == "curate":
                _prepare_job(ctx)
            if cmd_name in _ON_A_DATASET:
                _prepare_process()
        command: click.Command = getattr(importlib.import_module(module), attribute)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))  # so that the descriptions of all sections line up
        for heading, commands in _COMMANDS_BY_TASK.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in commands.items()])


@click.command(cls=_LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="clipmill")
def main() -> None:
    """Clipmill turns raw video into training clips, and trains a latent video diffusion model on them.

    \b
    clipmill curate FOLDER -o OUT
    clipmill dashboard OUT
    """


def run() -> None:
    """The installed command: `main`, the exit handlers, and then the end of the process without Python's own.

    Taking the modules apart is slow, and DuckDB reports every object that outlives it as leaked.
    """
    tolerate_any_text()
    try:
        main()
    except SystemExit as end:
        atexit.register(_leave_after_handlers, end.code)  # called first, once the other threads have ended
        raise


def _leave_after_handlers(code: object) -> NoReturn:
    atexit.unregister(_leave_after_handlers)
    atexit._run_exitfuncs()
    _leave(code)


def _leave(code: object) -> NoReturn:
    for stream in filter(None, (sys.stdout, sys.stderr)):
        with suppress(BrokenPipeError):  # as after `| head`
            stream.flush()
    os._exit(code if isinstance(code, int) else 0 if code is None else 1)


def _main_and_no_more() -> None:
    """`main`, and then the end of the process without Python's own.

    That is how Ray Jobs run it. Ray's native threads have been seen to abort a process that had done all its work (two
    of eight jobs, on a busy machine), and a finished job would have counted as one that died.
    """
    tolerate_any_text()
    code: object = 0
    try:
        main(prog_name="clipmill")
    except SystemExit as end:
        code = end.code
    if isinstance(code, str):
        click.echo(code, err=True)
    _leave(code)


if __name__ == "__main__":
    _main_and_no_more()

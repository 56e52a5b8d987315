"""Every command's `--help` as Markdown."""

import inspect
import re
from collections.abc import Iterable, Iterator

import click

from pipelines.commands.main import main
from tests.reference_pages.cells import table

_CODE_OR_FLAG = re.compile(r"`[^`]*`|(?<![\w-])--[a-z][\w-]*(?:=[\w-]+)?")
_MARKUP = re.compile(r"(`[^`]*`)|([*\\]|<(?=\w))")
_CHOICES = re.compile(r" \[([^\]]*)\]$")


def all_commands() -> str:
    """Return a list of the commands by task, and a section for each command and subcommand."""
    root = click.Context(main, info_name="clipmill")
    overview = _MarkdownFormatter(root)
    main.format_commands(root, overview)
    return "\n" + "".join([overview.getvalue(), *_sections_below(root)])


def _sections_below(parent: click.Context) -> Iterator[str]:
    if not isinstance(parent.command, click.Group):
        return
    for name in parent.command.list_commands(parent):
        command = parent.command.get_command(parent, name)
        if not command.hidden:
            context = click.Context(command, parent, name, **command.context_settings)
            yield section(context)
            yield from _sections_below(context)


def section(context: click.Context) -> str:
    """Return the help of one command, with the headings that it has in a terminal."""
    formatter = _MarkdownFormatter(context)
    context.command.format_help(context, formatter)
    level = "#" * len(context.command_path.split())
    return f"{level} {context.command_path}\n\n{formatter.getvalue()}"


class _MarkdownFormatter(click.HelpFormatter):
    def __init__(self, context: click.Context) -> None:
        super().__init__(width=1000)  # so that click shortens no description of a subcommand
        self._path = context.command_path
        self._heading = ""

    def write_usage(self, prog: str, args: str = "", prefix: str | None = None) -> None:
        self.write(f"```text\n{prog} {args}\n```\n\n")

    def write_paragraph(self) -> None:
        """Every block ends with its own empty line."""

    def write_heading(self, heading: str) -> None:
        self._heading = heading

    def write_text(self, text: str) -> None:
        for paragraph in inspect.cleandoc(text).split("\n\n"):
            if paragraph.startswith("\b"):  # click's mark for lines that stay as they are
                lines = paragraph.partition("\n")[2]
                self.write(f"```text\n{lines}\n```\n\n")
            else:
                self.write(_prose(paragraph) + "\n\n")

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        cells = []
        for term, text in rows:
            if term.startswith("-") and not term.endswith("--help"):
                cells.append(_option_row(term, text))
            elif term[0].islower():  # an argument is in capitals, and the usage has it
                anchor = f"{self._path} {term}".strip().replace(" ", "-")
                cells.append([f"[`{term.strip()}`](#{anchor})", _prose(text)])
        if cells:
            heading = self._heading.replace(",", "&#44;")  # `table` splits its header at commas
            self.write(table(f"{heading}, Meaning", cells) + "\n")


def _option_row(term: str, text: str) -> list[str]:
    """Choices move from the narrow first column into the second."""
    meaning = _prose(text)
    if choices := _CHOICES.search(term):
        term = term.removesuffix(choices[0])
        listed = ", ".join(f"`{each}`" for each in choices[1].split("|"))
        meaning += f" One of {listed}."
    spellings = term.removesuffix(" RANGE").replace("|", "` or `").replace(" / ", "`, `")
    return [f"`{spellings}`", meaning.strip()]


def _prose(text: str) -> str:
    """Set flags as code, and escape what Markdown would take for emphasis or HTML."""
    text = _CODE_OR_FLAG.sub(lambda found: f"`{found[0].strip('`')}`", " ".join(text.split()))
    return _MARKUP.sub(lambda found: found[1] or f"&#{ord(found[2])};", text)

"""The manual agrees with the code: its generated tables, its links, and the commands and options that it names."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import COMMANDS, main
from tests import results_plot
from tests.manual_site import PAGES
from tests.references import FENCED, ROOT, regenerated

pytestmark = pytest.mark.quick
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.+)", FENCED.sub("", page.read_text()), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(text: str, page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\((?!https?://)([^)\s]*)\)", FENCED.sub("", text)):
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        if not link or not target.exists() or (anchor and anchor not in anchors(target)):
            yield link


def commands(text: str) -> Iterator[list[str]]:
    """The arguments of each `clipmill ...` in shell blocks and code spans."""
    blocks = [code for language, code in FENCED.findall(text) if language in ("sh", "shell")]  # only `sh` is also run
    shell = "\n".join(blocks).replace("\\\n", " ")
    spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", FENCED.sub("", text))]
    for line in [*shell.splitlines(), *spans]:
        for found in re.findall(r"(?:^ *|bin/|&& |\$\(|=\S* |-- )clipmill ((?:(?! [|&>;]| 2>).)+)", line):
            yield shlex.split(found.replace("\\|", "|"), comments=True)


def unknown(arguments: list[str], command: click.Command = main) -> Iterator[str]:
    """The words that the command line would not know. `a|b` stands for either subcommand."""
    context = click.Context(command, **command.context_settings)
    if isinstance(command, click.Group) and arguments:
        found = [command.get_command(context, name) for name in arguments[0].split("|")]
        if all(found):
            for each in found:
                yield from unknown(arguments[1:], each)
            return
        if re.fullmatch(r"[a-z][a-z|-]*", arguments[0]):
            yield arguments[0]
            return
    known = options(command)
    yield from (name for each in arguments if re.match(r"--?[a-z]", name := each.split("=")[0]) and name not in known)


def options(command: click.Command) -> set[str]:
    """Of a group, those of its subcommands too: `train FILE` stands for `train run FILE`."""
    context = click.Context(command)
    found = {"-h", "--help", *(name for each in command.params for name in (*each.opts, *each.secondary_opts))}
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        found |= options(command.get_command(context, name))
    return found


@each_page
def test_generated_tables_are_current(page):
    assert regenerated(page.read_text()) == page.read_text(), "run: python -m tests.references"


def test_the_plot_shows_the_figures_of_the_tables():
    assert results_plot.IMAGE.read_text() == results_plot.draw(), "run: python -m tests.references"


@each_page
def test_links_lead_somewhere(page):
    assert not list(broken_links(page.read_text(), page))


@each_page
def test_commands_and_their_options_exist(page):
    assert not [(shlex.join(each), found) for each in commands(page.read_text()) if (found := list(unknown(each)))]


@each_page
def test_benchmark_modules_and_make_targets_exist(page):
    text = page.read_text()
    modules = re.findall(r"python -m (tests(?:\.\w+)+)", text)
    paths = {name: ROOT / name.replace(".", "/") for name in modules}
    assert not [name for name, path in paths.items() if not (path.is_dir() or path.with_suffix(".py").exists())]
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.M)
    assert set(re.findall(r"(?:`|^)make ([\w-]+)(?:[` ]|$)", text, re.M)) <= set(targets)


def test_the_pages_that_the_code_names_exist():
    folders = ("clipmill", "curation", "deploy", "model", "pipelines", "workers")
    suffixes = {".py", ".j2", ".yaml", ".service", ".sh"}
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.suffix in suffixes]
    pattern = re.compile(r"(?<![\w/])docs/[a-z/-]+\.md")
    named = {name for path in paths for name in pattern.findall(path.read_text())}
    assert "docs/sampling.md" in named
    assert not [name for name in named if not (ROOT / name).exists()]


def test_releases_are_called_by_number_and_the_changelog_has_each():
    table = ROOT / "docs/reference/format.md"
    commits = dict(re.findall(r"^\| (\d+\.\d+) \| `(\w{7})` ", table.read_text(), re.M))
    assert set(commits.values()) == {path.name.removesuffix(".tar.xz") for path in ROOT.glob("tests/stored/*.tar.xz")}
    for page in set(PAGES) - {table}:
        assert not [commit for commit in commits.values() if commit in page.read_text()], page
    current = clipmill.__version__.rpartition(".")[0]
    assert set(re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.M)) == {*commits, current}


def test_every_page_is_listed():
    indexes = [ROOT / "README.md", ROOT / "docs/reference/README.md"]
    links = [(index, link) for index in indexes for link in re.findall(r"\]\(([^)#]+\.md)\)", index.read_text())]
    assert not set(PAGES) - {(index.parent / link).resolve() for index, link in links} - {ROOT / "README.md"}


def test_every_command_is_documented():
    named = {name for page in PAGES for each in commands(page.read_text()) if each for name in each[0].split("|")}
    assert not set(COMMANDS) - named


def test_the_help_groups_all_commands_by_task_and_begins_with_curate():
    sections = CliRunner().invoke(main, ["--help"]).output.partition("Start here:\n")[2]
    listed = re.findall(r"^  (\w+)  ", sections, re.M)
    assert listed[0] == "curate"
    assert sorted(listed) == sorted(COMMANDS)
    assert max(len(section.splitlines()) for section in sections.split("\n\n")) <= 12


def test_the_checks_find_mistakes():
    text = "[a](docs/reference/spec.md#cuts) [b](docs/reference/spec.md#cut) [c](gone.md)\n"
    text += "`clipmill cut x` `clipmill spec print`\n"
    text += "```sh\nclipmill curate a -o b \\\n  --presets=clean  # --not-this\nclipmill models list|pull --no\n```"
    assert list(broken_links(text, ROOT / "README.md")) == ["docs/reference/spec.md#cut", "gone.md"]
    assert [word for each in commands(text) for word in unknown(each)] == ["--presets", "--no", "--no", "cut", "print"]
    stale = "<!-- generated: score-failures -->\n| `long_gone` | ... |\n<!-- end -->"
    assert "long_gone" not in regenerated(stale)
    assert "| `no_embedding` | the clip has no embedding |" in regenerated(stale)


def test_the_help_of_export_has_each_option_once_under_its_kind_of_export():
    sections = CliRunner().invoke(main, ["export", "--help"]).output.split("\n\n")[-3:]
    both, shards, folder = (re.findall(r"^  (?:-\w, )?(--[\w-]+)", section, re.M) for section in sections)
    assert {"--decision", "--size"} <= set(both)
    assert {"--layout", "--fps"} <= set(shards)
    assert {"--for", "--output", "--trigger"} <= set(folder)
    export = main.get_command(click.Context(main), "export")
    declared = [each.opts[-1] for each in export.params if isinstance(each, click.Option)]
    assert sorted(both + shards + folder) == sorted(declared)

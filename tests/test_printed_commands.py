"""A command in a message or on a page can be pasted into a shell: every path or free text in it is quoted."""

import ast
import re
import shlex

import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.synthetic import make_dataset
from tests.test_imports import ROOT, modules

pytestmark = pytest.mark.quick
_COMMANDS = "ablate|curate|dashboard|decide|evaluate|export|find|plan|report|sample|score|serve|submit|train"
_UP_TO_AN_ARGUMENT = rf"clipmill ({_COMMANDS})( [\w.=/-]+)* "


def unquoted(source: str) -> list[str]:
    """The values that f-strings put into a clipmill command without `shlex`."""
    found = []
    for node in ast.walk(ast.parse(source)):
        before = ""
        for part in node.values if isinstance(node, ast.JoinedStr) else []:
            if isinstance(part, ast.Constant):
                before += str(part.value)
                continue
            if re.search(f"{_UP_TO_AN_ARGUMENT}['\"]?$", before) and not re.search("quote|shlex", ast.unparse(part)):
                found.append(ast.unparse(part))
            before += "X"
    return found


def test_messages_quote_their_arguments() -> None:
    assert unquoted('f"run clipmill export {shlex.quote(a)} -o {b}; see {c}"') == ["{b}"]
    sources = {name: text for name, path in modules().items() if "clipmill " in (text := path.read_text())}
    assert not {name: found for name, text in sources.items() if (found := unquoted(text))}, "use shlex.quote"


def test_pages_quote_their_arguments() -> None:
    bare = re.compile(_UP_TO_AN_ARGUMENT + r"\{\{(?![^}]*\|shell)")
    assert not [path for path in (ROOT / "pipelines").rglob("*.j2") if bare.search(path.read_text())]


def test_the_advice_after_a_correction_is_quoted_once(tmp_path) -> None:
    root = make_dataset(tmp_path / "take #2", clips=2, media=False)
    said = CliRunner().invoke(main, ["edit", "crop", str(root), clipmill.open(root)[0].clip_id, "0,0,0.5,1"]).output
    assert shlex.split(said.rpartition("update them: ")[2])[:3] == ["clipmill", "score", str(root)]

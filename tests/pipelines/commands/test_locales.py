"""The command works under a locale or an output encoding that lacks its characters, or those of a file's name."""

import os
import subprocess
import sys

import pytest

import clipmill
from tests.references import ROOT
from tests.synthetic import mp4

ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
PRINTING = """
import click
from rich.console import Console
from pipelines.catalog.words.formatting import count
from pipelines.commands import main

text = count(1234) + count(None) + "\\u732b"
main.main = lambda: [write(text) for write in (print, click.echo, Console().print)]
main.run()
"""


def python(*arguments, **environment):
    command, inherited = [sys.executable, *map(str, arguments)], os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, capture_output=True, env=inherited | environment, check=False)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_any_way_of_printing_survives_a_narrow_encoding(encoding):
    lines = python("-c", PRINTING, PYTHONIOENCODING=encoding).splitlines()
    assert len(lines) == 3
    assert lines[0] == lines[2] == rb"1 234-\u732b"


@pytest.mark.long
def test_a_job_under_an_ascii_locale_reads_names_and_captions_as_any_other(tmp_path):
    video = tmp_path / "café.mp4"
    video.write_bytes(mp4((200, 30, 30), frames=30))
    (tmp_path / "list.csv").write_text("video,caption\ncafé.mp4,un café\n", "utf-8")
    cheap = ["--preset=none", "--set", "scores.text=off", "--set", "scores.motion=off"]
    python("-m", "clipmill", "curate", tmp_path / "list.csv", "-o", tmp_path / "über", *cheap, **ASCII)
    assert [(clip.source_uri, clip.caption) for clip in clipmill.open(tmp_path / "über")] == [(str(video), "un café")]

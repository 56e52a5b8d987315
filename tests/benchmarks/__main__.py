"""Lists the benchmarks, each with the first paragraph of its docstring: python -m tests.benchmarks"""

import ast
import textwrap
from itertools import groupby
from pathlib import Path
from typing import NamedTuple


class Program(NamedTuple):
    folder: str
    name: str
    summary: str

    @property
    def module(self) -> str:
        return f"tests.benchmarks.{self.folder}.{self.name}"


def programs() -> list[Program]:
    """The modules whose docstring says how to run them. Nothing is imported."""
    found = []
    for path in sorted(Path(__file__).parent.glob("*/*.py")):
        docstring = ast.get_docstring(ast.parse(path.read_text())) or ""
        summary = " ".join(docstring.partition("\n\n")[0].split())
        program = Program(path.parent.name, path.stem, summary)
        if f"python -m {program.module}" in docstring:
            found.append(program)
    return found


if __name__ == "__main__":
    for folder, in_folder in groupby(programs(), key=lambda program: program.folder):
        print(f"python -m tests.benchmarks.{folder}.NAME --help")
        for _, name, summary in in_folder:
            print(textwrap.fill(summary, width=120, initial_indent=f"  {name}".ljust(22), subsequent_indent=" " * 22))
        print()

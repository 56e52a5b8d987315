"""Lists the benchmarks, each with the first paragraph of its docstring: python -m tests.benchmarks"""

import ast
import textwrap
from pathlib import Path


def programs() -> dict[str, str]:
    """Name -> summary of the modules whose docstring says how to run them. Nothing is imported."""
    found = {}
    for path in sorted(Path(__file__).parent.glob("*.py")):
        docstring = ast.get_docstring(ast.parse(path.read_text())) or ""
        if f"python -m tests.benchmarks.{path.stem}" in docstring:
            found[path.stem] = " ".join(docstring.partition("\n\n")[0].split())
    return found


if __name__ == "__main__":
    print("python -m tests.benchmarks.NAME --help\n")
    for name, summary in programs().items():
        print(textwrap.fill(summary, width=120, initial_indent=name.ljust(20), subsequent_indent=" " * 20))

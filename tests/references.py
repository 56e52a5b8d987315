"""The tables and pages in docs/ that are generated from the code.

    python -m tests.references

rewrites what stands between `<!-- generated: NAME -->` and `<!-- end -->`, and draws the plot of the results.
tests/test_docs.py fails until it has run.
"""

import ast
import functools
import inspect
import itertools
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

import pyarrow as pa
from pydantic import BaseModel

from curation.dataset.schema import CLIPS, SCORES, SOURCES
from curation.scorers.built_in import SCORERS
from curation.scoring.column import all_fields
from curation.scoring.plan import columns_of
from curation.scoring.scorer import INSPECT
from curation.weights.implementations import IMPLEMENTATIONS, PROFILES
from pipelines.spec import Spec
from tests import results_plot
from tests.manual_site import SETTINGS
from tests.reference_pages import commands, environment, python_api, run_file
from tests.reference_pages.cells import as_yaml, attribute_docs, choices_of, sentence, table

ROOT = Path(__file__).parents[1]
BLOCK = re.compile(r"(<!-- generated: ([\w-]+) -->\n)(.*?)(<!-- end -->)", re.S)
FENCED = re.compile(r"^```(\w*)\n(.*?)^```", re.S | re.M)
ALIKE = {
    # columns that share a row: its unit and meaning
    r"crop_(left|top|right|bottom)": ("fraction of the width or height", "edges of the image inside its bars"),
    r"clean_(left|top|right|bottom)": ("fraction of the width or height", "edges of the clean rectangle"),
    r"face_(left|top|right|bottom)": ("fraction of the width or height", "edges of the box around the main faces"),
    r"manual_(left|top|right|bottom)": ("fraction", "edges of a manual crop; null in the files"),
    r"caption_\w+_flaw": ("", "what is wrong with that caption; null if nothing"),
    r"caption_\w+_date": ("", "day on which a model wrote that caption (UTC)"),
    r"caption_\w+_original": ("", "the model's answer, if that caption is a repair of it; null before 0.9"),
    r"cuts_\dfps": ("", "found by the pass at that rate; null unless the detector is paper"),
    r"(flow|images|captions|text|speech)_s": ("s", "CPU time of that stage of models; null where it was off"),
}


def scores(default: bool) -> str:
    """The scores of a job with the default spec, or all others."""
    scorers = {name: scorer for scorer in SCORERS for name in columns_of([scorer])}
    spec, rows = Spec(input={"uris": ["videos"]}, scores={"checks": "on"}), []
    for name, column in (columns_of(SCORERS) | {each.column: each for each in SCORES}).items():
        if (spec.why_off(column.name) is None) != default:
            continue
        scorer = scorers.get(name)
        kind = column.kind.replace("_", " ") + (f", {column.unit}" if column.unit else "")
        doc = column.doc
        if not all(label in doc for label in column.labels):
            doc += f" ({', '.join(column.labels)})"
        if scorer is None or scorer.stage == INSPECT:
            needs = ""
        else:
            needs = f"`{column.role}`" if column.role else ", ".join(f"`{each}`" for each in scorer.needs)
            needs += " (expensive)" * scorer.expensive
        rows.append([f"`{column.name}`", doc, kind, column.better or "", needs.strip()][: 4 if default else 5])
    return table("Score, Meaning, Type, Better" + ", Model role" * (not default), rows)


def fields(found: Iterable[pa.Field]) -> str:
    rows: dict[tuple[str, str, str, str], list[str]] = {}
    for field in found:
        key = next((each for each in ALIKE if re.fullmatch(each, field.name)), field.name)
        unit, doc = ALIKE.get(key) or ((field.metadata or {}).get(each, b"").decode() for each in (b"unit", b"doc"))
        kind = re.sub(r"item: |[<>]", lambda part: {"<": " of "}.get(part[0], ""), str(field.type))
        rows.setdefault((key, kind, unit, doc), []).append(field.name)
    return table("Column, Type, Unit, Meaning", ([_names(names), *row[1:]] for row, names in rows.items()))


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def clip_columns() -> str:
    columns = [*columns_of(SCORERS).values(), *SCORES]
    scored = {field.name for column in columns for field in all_fields(column)}
    return fields(field for field in CLIPS if field.name not in scored)


def profiles() -> str:
    rows = []
    for role in IMPLEMENTATIONS:
        chosen = [f"`{models[role]}`" if role in models else "" for models in PROFILES.values()]
        rows.append([f"`{role}`", *chosen])
    return table(f"Role, {_names(PROFILES)}", rows)


def reference_index() -> str:
    """The site's navigation, for readers of the repository."""
    tabs = tomllib.loads(SETTINGS.read_text())["project"]["nav"]
    _index, *topics = next(tab["Reference"] for tab in tabs if "Reference" in tab)
    rows = []
    for topic in topics:
        ((name, pages),) = topic.items()
        rows.append([name, " · ".join(_link(ROOT / page) for page in pages)])
    return table("Topic, Pages", rows)


def _link(page: Path) -> str:
    title = page.read_text().partition("\n")[0].removeprefix("# ")
    return f"[{title}]({page.name})"


def spec_keys() -> str:
    """A table for each section. A model that several keys use is written out for the first."""
    seen: dict[type, str] = {}

    def rows(model: type[BaseModel], above: str) -> Iterator[list[str]]:
        docs, defaults = attribute_docs(model), model.model_construct().model_dump(mode="json", warnings=False)
        for name, field in model.model_fields.items():
            key, inner = above + name, next(_models(field.annotation), None)
            doc = docs.get(name, "")
            if inner is None:
                default = "required" if field.is_required() else f"`{as_yaml(defaults[name])}`"
                if field.is_required() and "By default" in doc:  # a validator of its section fills it in
                    default = ""
                offered = list(choices_of(field.annotation))
                choices = [each for each in offered if f"{each}" not in doc]
                listed = ", ".join(f"`{each}`" for each in offered)
                yield [f"`{key}`", default, sentence(doc) + (f" One of {listed}." if choices and doc else "")]
                continue
            key += ".NAME" * (get_origin(field.annotation) is dict)
            if inner in seen:
                doc = f"{sentence(doc)} Keys as in `{seen[inner]}`."
            if above or inner in seen:
                yield [f"`{key}`", "`null`" * (field.default is None), sentence(doc or inner.__doc__ or "")]
            if inner not in seen:
                seen[inner] = key
                yield from rows(inner, f"{key}.")

    def section(row: list[str]) -> str:
        return row[0].strip("`").split(".")[0] if "." in row[0] else ""

    order = ["", *Spec.model_fields]
    parts = itertools.groupby(sorted(rows(Spec, ""), key=lambda row: order.index(section(row))), section)
    return "".join(f"\n## {name or 'Top level'}\n\n{table('Key, Default, Meaning', part)}" for name, part in parts)


def _models(annotation: Any) -> Iterator[type[BaseModel]]:
    if inspect.isclass(annotation) and issubclass(annotation, BaseModel):
        yield annotation
    for each in get_args(annotation):
        yield from _models(each)


@functools.cache
def _sources() -> list[str]:
    return [
        path.read_text() for top in ("curation", "workers", "pipelines") for path in sorted(ROOT.glob(f"{top}/**/*.py"))
    ]


@functools.cache
def _raised(**places: int) -> dict[str, str]:
    """Reason -> message, of the calls of these names. `places`: which argument is the reason."""
    found: dict[str, str] = {}
    for text in (text for text in _sources() if any(f"{name}(" in text for name in places)):
        for call in (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)):
            place = places.get(getattr(call.func, "id", ""), len(call.args))
            if len(call.args) > place + 1 and isinstance(reason := call.args[place], ast.Constant):
                message = call.args[place + 1]
                parts = getattr(message, "values", [message])
                said = "".join(each.value if isinstance(each, ast.Constant) else "..." for each in parts)
                found.setdefault(reason.value.partition(":")[0], said.removeprefix("...: "))
    return found


def reasons(old: str, page: str, **places: int) -> str:
    """The code decides which rows there are. A row's text is edited in the page; a new row starts with the message."""
    described = dict(re.findall(r"^\| `(\w+)` \| (.*) \|$", old, re.M))
    rows = {
        name: text
        for name, text in described.items()
        if any(re.search(f"[\"']{name}[\"':]", each) for each in _sources())
    }
    new = {name: text for name, text in _raised(**places).items() if f"| `{name}` |" not in page}
    return table("Reason, Meaning", ([f"`{name}`", text] for name, text in sorted((new | rows).items())))


GENERATORS: dict[str, Callable[[str, str], str]] = {
    # name: (the block's present text, the page) -> its text
    "default-scores": lambda *_: scores(default=True),
    "model-scores": lambda *_: scores(default=False),
    "beside-scores": lambda *_: fields(each for column in columns_of(SCORERS).values() for each in column.beside),
    "clip-columns": lambda *_: clip_columns(),
    "source-columns": lambda *_: fields(SOURCES),
    "spec-keys": lambda *_: spec_keys(),
    "source-failures": functools.partial(reasons, CannotDecode=0, failed_row=1),
    "clip-failures": functools.partial(reasons, ClipError=0, ClipFailure=1),
    "score-failures": functools.partial(reasons, CannotScore=0, failure=0),
    "other-reasons": reasons,
    "reference-index": lambda *_: reference_index(),
    "profiles": lambda *_: profiles(),
    "commands": lambda *_: commands.all_commands(),
    "run-keys": lambda *_: run_file.keys(),
    "stage-presets": lambda *_: run_file.presets(),
    "python-api": lambda *_: python_api.all_names(),
    "variables": environment.variables,
}


def regenerated(page: str) -> str:
    return BLOCK.sub(lambda block: block[1] + GENERATORS[block[2]](block[3], page) + block[4], page)


if __name__ == "__main__":
    results_plot.IMAGE.write_text(results_plot.draw())
    for path in sorted(ROOT.glob("docs/**/*.md")):
        if (text := regenerated(path.read_text())) != path.read_text():
            path.write_text(text)
            print(f"wrote {path.relative_to(ROOT)}")

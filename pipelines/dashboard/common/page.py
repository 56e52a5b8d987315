"""What all pages share: the frame around them, and how a fault becomes a sentence instead of a blank page."""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from html import escape
from typing import Any, cast
from urllib.parse import urlencode

from nicegui import Client, app, run, ui

from curation.advice import Remedy, split_advice
from curation.dataset.schema import BY_HAND
from curation.storage.store_cache import as_listed
from pipelines.catalog.scores.part_cache import exploring
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.verdicts.bounds import Bound, choices, crop_limit, has_masks, judged_score
from pipelines.catalog.words import display, formatting
from pipelines.catalog.words.reasons import reasons_words
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import navigation
from pipelines.dashboard.common.proxy import why_read_only
from pipelines.dashboard.common.registry import Registry
from pipelines.dashboard.common.static_files import static_link
from pipelines.report import figures
from pipelines.report.cards import compared_column


def macro(template: str, name: str, *args: Any) -> str:
    """The HTML of a template's macro, with everything in it escaped."""
    module: Any = figures.environment().get_template(f"{template}.html.j2").module
    return str(getattr(module, name)(*args))


def part(name: str, *args: Any) -> str:
    """The HTML of a macro of parts.html.j2."""
    return macro("dashboard/common/parts", name, *args)


def section(name: str, *args: Any) -> str:
    """The HTML of a macro of sections.html.j2, which the report has too."""
    return macro("report/sections", name, *args)


def figure(name: str, *args: Any) -> str:
    """The HTML of a macro of figures.html.j2."""
    return macro("report/figures", name, *args)


def html(content: str = "") -> ui.html:
    """Our own templates' HTML. They escape every value, so the browser need not clean it again."""
    return ui.html(content, sanitize=False).classes("w-full").style("width: 100%")


def _template(source: str, **values: Any) -> str:
    return figures.environment().from_string(source).render(**values)


def head(base: str = "") -> str:
    """The pages' style sheet and script, for the head of the document."""
    names = ("report/figures.css.j2", "dashboard/common/page.css.j2")
    sheet = "\n".join(figures.environment().get_template(name).render() for name in names)
    return f'<style>{sheet}</style><script type="module" src="{static_link(base)}/common/static/page.js"></script>'


def frame(registry: Registry, dataset: OpenDataset | None, here: str, base: str, home: str = "") -> None:
    """Head line with the name of the dataset, the pages there are of it, and the way to all datasets: always where that
    page has a name of its own (`home`), else where there are several."""
    ui.add_head_html(head(base))
    ui.colors(primary="#0b7a7c", accent="#e08a2e", negative="#b83a50")
    ui.dark_mode(None)
    ui.context.client.on_exception(
        lambda error: ui.notify(f"That did not work: {fault(error)}", type="negative", multi_line=True)
    )
    add_progress_bar()
    with ui.element("header").classes("top"):
        name = dataset.name if dataset is not None else "Clipmill"
        html(_template("<h1>{{ name }}</h1>", name=name)).classes("name").style("width: auto")
        if dataset is not None:
            html(navigation(registry, name, here, base, home)).classes("links").style("width: auto")


async def background[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Do work in a thread, so that other browsers need not wait for it. The page shows its progress.

    If the tab is closed meanwhile, the work is finished and the caller is cancelled: it has no page to update.
    """
    return await in_thread(partial(work, *args, **kwargs))


def is_read_only() -> bool:
    """Whether the person at this page may only look. A service that mounts the dashboard says so in the request."""
    request = ui.context.client.request
    return request is not None and not request.scope.get("may_change", True)


def may_change() -> bool:
    """The opposite, for a change that was asked for. A refusal is said on the page."""
    if is_read_only():
        ui.notify(why_read_only(ui.context.client.request), type="negative")
    return not is_read_only()


def fault(error: Exception) -> str:
    """An error that nobody foresaw, in one line."""
    return " ".join(f"{type(error).__name__}: {error}".split())[:300]


def problem(error: Exception, link: str) -> str:
    """An error as HTML. In place of a command that the pages at `link` can run, it has a link."""
    fact, remedy = split_advice(error)
    return part("problem", fact, offer(remedy, link))


def advise(message: str, link: str) -> None:
    """Show a warning in a box, with a link in place of its command."""
    fact, remedy = split_advice(message)
    html(part("offered", fact, offer(remedy, link))).classes("notice")


def notify(error: Exception, link: str) -> None:
    """Show an error for a moment. One with a link stays until it is closed."""
    fact, remedy = split_advice(error)
    if (offered := offer(remedy, link)) is None:
        ui.notify(str(error), type="negative", multi_line=True)
        return
    ui.notify(part("offered", fact, offered), type="negative", multi_line=True, html=True, timeout=0, close_button=True)


def notice(text: str, *, bad: bool = False) -> ui.html:
    """A sentence in a box."""
    box = html(_template("{{ text }}", text=text)).classes("notice")
    return box.classes("bad") if bad else box


def look(reasons: Sequence[str]) -> str:
    """The CSS class of a clip with these reasons."""
    if not reasons:
        return "kept"
    return "unscored" if all(reason.endswith(" unscored") for reason in reasons) else "dropped"


def dressed(
    dataset: OpenDataset, bounds: Sequence[Bound], rows: list[dict[str, Any]], query: str, badge: str | None = None
) -> list[dict[str, Any]]:
    """Rows with what the `clips` macro needs: what the rules say, a choice by hand, look, link; `badge` names a score
    to show on the picture."""
    rules = [bound for bound in bounds if bound.rule.score != BY_HAND.name]
    chosen, limit = choices(bounds), crop_limit(bounds)
    manual = [row for row in rows if row["clip_id"] in chosen]  # the others see the choices, which use up a budget
    whys = dataset.reasons_of(rules, manual) if manual else []
    unchosen = {row["clip_id"]: why for row, why in zip(manual, whys, strict=True)}
    compared = next((compared_column(dataset.snapshot, bound) for bound in rules if bound.rule.score == badge), "")
    found = []
    for row, why in zip(rows, dataset.reasons_of(bounds, rows), strict=True):
        why = unchosen.get(row["clip_id"], why)
        value = row.get(judged_score(dataset.snapshot, badge, limit is not None).column) if badge else None
        shown = formatting.score(value, compared) if value not in (None, []) else ""
        told = {"reasons": why, "look": look(why), "choice": chosen.get(row["clip_id"], "")}
        told["why"] = reasons_words(why, dataset.snapshot.known)
        is_exported = not why or told["choice"] == "keep"
        told |= display.shown_with_outline(row, limit, exported=is_exported, masks=has_masks(bounds))
        found.append(row | told | {"query": query, "badge": shown})
    return found


# ----------------------------------------------------------------------------------------------------------------------
# The link that a page shows in place of a message's command. It opens Browse, which asks before it starts a job.

_TITLES: dict[Remedy | None, str] = {
    "embed": "Compute embeddings",
    "complete": "Add the missing scores",
    "rescore": "Update the scores",
    "unify": "Give all clips the newer version",
    "recaption": "Replace the flawed captions",
    "caption": "Caption the kept clips",
    "transcribe": "Transcribe the kept clips",
}


def offer(remedy: Remedy | None, link: str, decision: str | None = None) -> dict[str, str] | None:
    """Return the `title` and `href` for the dataset whose pages are at `link`; None if Browse has no such job."""
    if remedy not in _TITLES:
        return None
    query = {"decision": decision, "offer": remedy} if decision else {"offer": remedy}
    return {"title": _TITLES[remedy], "href": f"{link}/browse?{urlencode(query)}"}


# ----------------------------------------------------------------------------------------------------------------------
# The work of a NiceGUI page, in a thread: the page shows its progress, and a query ends when nobody wants it.

_LOOK_S = 0.05  # between two looks at whether a query is still wanted
_DRAW_S = 0.5  # before the progress is shown, and between its updates
_BAR = "progress bar"  # in the client's storage


class Abandoned(Exception):
    """The person has asked for something else."""


def add_progress_bar() -> None:
    """Give the page the box in which its work shows progress."""
    bar = ui.html(sanitize=False).classes("working panel").props('role="status"')
    bar.set_visibility(False)
    ui.context.client.storage[_BAR] = bar


async def query[T](work: Callable[[], T], *, is_saved: bool = True, is_wanted: Callable[[], bool] = lambda: True) -> T:
    """Do work that only reads. It rests while the browser is away, and ends with the tab.

    Args:
        is_saved: false if it applies rules that are not saved, whose results are not worth storing.

    Raises:
        Abandoned: `is_wanted` has become false.
    """
    return await in_thread(exploring(not is_saved)(work), is_wanted)


async def in_thread[T](work: Callable[[], T], is_wanted: Callable[[], bool] | None = None) -> T:
    """Without `is_wanted`, the work is finished in any case. If the tab is closed, the caller is cancelled."""
    client = ui.context.client
    progress = _Progress(client, can_stop=is_wanted is not None)
    task = asyncio.ensure_future(run.io_bound(as_listed(shared=True)(showing(progress.show)(work))))
    task.add_done_callback(lambda done: done.cancelled() or done.exception())  # nobody awaits an abandoned one
    try:
        while not (await asyncio.wait([task], timeout=_LOOK_S))[0]:
            if is_wanted is not None and not is_wanted():
                raise Abandoned
            progress.draw()
        return cast(T, task.result())
    finally:
        progress.end()
        if _is_gone(client):
            raise asyncio.CancelledError


def _is_gone(client: Client) -> bool:
    return client.id not in Client.instances or app.is_stopping


class _Progress:
    """What one piece of work has last said. `show` is called in its thread, and the other methods in the page's."""

    def __init__(self, client: Client, *, can_stop: bool) -> None:
        self._client, self._can_stop = client, can_stop
        self._was_connected = client.has_socket_connection
        self._last: tuple[str, int, int] | None = None
        self._drawn_at = time.monotonic()
        self._is_shown = self._has_ended = False

    def show(self, step: str, done: int, parts: int) -> None:
        self._last = (step, done, parts) if parts else None
        if not self._can_stop:
            return
        while self._was_connected and not self._client.has_socket_connection and not self._is_over():
            time.sleep(_LOOK_S)  # it may only have lost its connection for a moment
        if self._is_over():
            raise Abandoned

    def _is_over(self) -> bool:
        return self._has_ended or _is_gone(self._client)

    def draw(self) -> None:
        if self._last is None or time.monotonic() < self._drawn_at + _DRAW_S:
            return
        step, done, parts = self._last
        words = f"{step[:1].upper()}{step[1:]}: {formatting.count(done)} of {formatting.counted(parts, 'file')}"
        self._set(f'<span>{escape(words)}</span><progress value="{done}" max="{parts}"></progress>')
        self._drawn_at = time.monotonic()

    def end(self) -> None:
        self._has_ended = True
        if self._is_shown:
            self._set("")

    def _set(self, content: str) -> None:
        if not _is_gone(self._client) and (bar := self._client.storage.get(_BAR)):
            bar.content, self._is_shown = content, bool(content)
            bar.set_visibility(self._is_shown)

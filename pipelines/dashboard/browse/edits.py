"""The changes that the Browse page asks for."""

from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, Literal

from fastapi.datastructures import QueryParams
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict

from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.rows.journal import Change
from pipelines.catalog.scores.by_part import as_set
from pipelines.catalog.scores.part_tasks import ClipsChanged
from pipelines.catalog.transaction import transaction
from pipelines.choices import manual_edits, video_choices
from pipelines.dashboard.browse import concepts, review
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.browse.corrections import CORRECTIONS, correct
from pipelines.dashboard.common.datasets import OpenDataset, despite_compaction
from pipelines.dashboard.common.view import read_view, write_rules
from pipelines.search import examples
from pipelines.selection import listing

_SAFE_TO_REPEAT = ("choose", "caption", "tag", "untag")
_LONGEST_RULES = 20_000  # characters; they are escaped in the link, and servers refuse much longer ones
_Choice = Literal["keep", "drop", ""]


class Edit(BaseModel):
    """A change to `clips`, or to all clips of a `listing` but those `excluded`.

    A correction, or its undo, goes to `clips`; its `listing` is the one that the page goes on showing.
    """

    model_config = ConfigDict(extra="forbid")

    action: Literal[
        "choose", "tag", "untag", "caption", "preview", "replace", "undo", "trim", "split", "join", "crop", "answer",
        "overlay", "confirm", "draw", "audit",
    ]  # fmt: skip
    clips: list[str] = []
    listing: str | None = None
    excluded: list[str] = []
    choice: _Choice = ""
    choices: dict[str, _Choice] = {}
    text: str = ""  # the tag, the caption, the replacement, or the concept
    answer: bool | None = None  # for a concept, or whether a box is an overlay
    field: Literal["caption", "transcript"] = "caption"  # which text is edited or replaced in
    seen: str | None = None
    old: str = ""
    regex: bool = False
    ignore_case: bool = False
    change: int | None = None
    start_s: float | None = None  # of a trim, or of the second part of a split
    end_s: float | None = None
    rectangle: list[float] | Literal["none", "auto"] = "auto"
    whole_videos: bool = False
    answers: dict[str, str] = {}  # of an audit, as are the next two
    size: int = 0
    seed: int | None = None


def make_edit(data: OpenDataset, asked: QueryParams, change: Edit) -> JSONResponse:
    """Make the change in the view that the link `asked` for. The caller holds the dataset's lock."""
    work = partial(_edited, data, asked, change)
    return despite_compaction(work) if change.action in _SAFE_TO_REPEAT else work()


def _edited(data: OpenDataset, asked: QueryParams, change: Edit) -> JSONResponse:
    data.refresh_if_unreadable()  # by the edit that this one has waited for
    view = read_view(data, asked)
    is_saved = change.action != "preview" and (change.action != "choose" or view.saved)
    try:
        with transaction(data.dataset) if is_saved else nullcontext():
            answer = _apply(Browser(data, view), change)
    except manual_edits.Conflict as conflict:
        return JSONResponse({"detail": str(conflict), "caption": conflict.caption}, 409)
    if asked.get("review") == review.QUEUE and change.choices:
        with suppress(ClipsChanged):  # the choice is saved, and repeating it would lose its undo
            after = Browser(data, read_view(data, asked))
            answer["offer"] = review.offer(after, list(change.choices)[-1])
    return JSONResponse(answer)


def _apply(browser: Browser, edit: Edit) -> dict[str, Any]:
    """Make the change. Returns a `message`, and as `undo` the request that takes it back."""
    edits = browser.edits
    if edit.action == "undo":
        is_correction = any(each.is_correction for each in edits.changes if each.number == edit.change)
        with browser.carrying_over(edit.listing) if edit.listing and is_correction else nullcontext():
            return {"message": manual_edits.undo(edits, edit.change)}
    if edit.action in CORRECTIONS:
        with browser.carrying_over(edit.listing or ""):
            done = correct(
                browser,
                edit.action,
                edit.clips,
                start_s=edit.start_s,
                end_s=edit.end_s,
                rectangle=edit.rectangle,
                whole_videos=edit.whole_videos,
            )
        return _done(done.change) | {"clip": done.clip_ids[0]}
    if edit.action == "confirm":
        return _done(review.confirm(browser, edit.listing or "", edit.clips)) | {"message": ""}
    if edit.action == "draw":
        return _done(review.audit_of(browser).draw(edit.size, edit.seed))
    if edit.action == "audit":
        return _done(review.audit_of(browser).answer(edit.answers)) | {"message": ""}
    return _apply_to_selection(browser, edit)


def _apply_to_selection(browser: Browser, edit: Edit) -> dict[str, Any]:
    scores, edits = browser.scores, browser.edits
    if edit.listing is None or edit.clips:
        ids = edit.clips or list(edit.choices)
        places = browser.places(ids)
    else:
        places = browser.result(edit.listing).clips.among(~as_set(scores, browser.places(edit.excluded))).places
        ids = listing.clip_ids(scores, places)
    if edit.action == "overlay":
        return _mark_overlay(browser, edit, ids)
    if edit.whole_videos and edit.action == "choose":
        return _done(video_choices.choose_videos(edits.dataset, ids, browser.saved_decision(), edit.choice))
    if edit.whole_videos and edit.action in ("tag", "untag"):
        return _done(video_choices.tag_videos(edits.dataset, ids, edit.text, edit.action == "tag"))
    if edit.action == "choose":
        return _choose(browser, edit.choices or dict.fromkeys(ids, edit.choice))
    if edit.action in ("tag", "untag"):
        return _done(manual_edits.set_tag(edits, ids, edit.text, edit.action == "tag"))
    if edit.action == "answer":
        concepts.text_of(browser.data, edit.text)
        return _done(examples.set_answers(edits, edit.text, dict.fromkeys(ids, edit.answer)))
    originals = listing.originals(scores, places, edit.field)
    if edit.action == "caption":
        return _done(manual_edits.set_texts(edits, edit.field, dict.fromkeys(ids, edit.text), originals, edit.seen))
    replacement = manual_edits.Replacement(edit.old, edit.text, edit.regex, edit.ignore_case, edit.field)
    if edit.action == "replace":
        return _done(replacement.apply(edits, originals))
    changed = list(replacement.preview(edits, originals).values())
    return {"count": len(changed), "examples": changed[:4]}


def _mark_overlay(browser: Browser, edit: Edit, clip_ids: list[str]) -> dict[str, Any]:
    decision, edits = browser.saved_decision(), browser.edits
    with browser.carrying_over(edit.listing or ""):
        change = video_choices.mark_overlay(
            edits.dataset, clip_ids, edit.rectangle, present=bool(edit.answer), whole_videos=edit.whole_videos
        )
    return _done(change) | ({"message": video_choices.repairs_words(edits, change, decision)} if change else {})


def _done(change: Change | None) -> dict[str, Any]:
    if change is None:
        return {"message": "nothing to change"}
    return {"message": change.words, "undo": {"action": "undo", "change": change.number}}


def _choose(browser: Browser, choices: dict[str, Any]) -> dict[str, Any]:
    """Manual choices go into the saved decision that the page shows; with unsaved rules, into those."""
    view, message = browser.view, manual_edits.choice_words(choices)
    if view.saved or not (view.rules.rules or browser.data.decisions()):
        name = view.saved or "default"
        scores = browser.data.catalog.now()
        _, before, warning = manual_edits.choose(browser.data.dataset, scores, name, choices)
        answer = {"decision": name, "message": "; ".join(filter(None, (f"{message} in decision {name}", warning)))}
    else:
        rules, before = manual_edits.with_manual(view.rules, choices)
        answer = {"rules": write_rules(rules), "message": f"{message}; save these rules on the Decide page"}
        if len(answer["rules"]) > _LONGEST_RULES:
            raise DatasetError("too many choices for unsaved rules: save them on the Decide page first")
    return answer | {"undo": {"action": "choose", "choices": before}}

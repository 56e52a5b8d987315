"""Concepts in Browse: make one of a search, answer yes or no to the clips that it is least sure of, and filter by it.

The page ranks the clips like a search, from the answers so far. The column is written only when it becomes a filter.
"""

import shlex
from typing import Any
from urllib.parse import urlencode

import numpy as np

from curation.clips.delivery import COLUMNS
from curation.rules.rules import Rule
from curation.scorers.concepts.classifier import LIKELY, least_sure
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.verdicts.bounds import crop_limit
from pipelines.catalog.words import display
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.search import concept, examples
from pipelines.search.find import Question, places_by_id
from pipelines.selection import listing
from pipelines.spec import SpecError
from pipelines.spec.changes import stored_job

_ASKED = 12  # clips that the page gets at once, so that it can skip some


def refinable(data: OpenDataset) -> dict[str, str]:
    """Return the text of each concept that takes answers, by name."""
    try:
        concepts = stored_job(data.dataset.storage.url()).get("concepts") or {}
    except SpecError:
        return {}
    return {name: each.get("text") or "" for name, each in concepts.items() if not each.get("ask")}


def text_of(data: OpenDataset, name: str) -> str:
    """Raises DatasetError if there is no such concept."""
    concepts = refinable(data)
    if name not in concepts:
        raise DatasetError(f"there is no concept {name} that takes answers; search, and choose Make a concept")
    return concepts[name]


def question_of(data: OpenDataset, name: str) -> Question:
    """Return the search that ranks the clips as the concept would now."""
    text, images = text_of(data, name), examples.image_answers(data.dataset, name)
    yes, no = (
        [examples.read_image(data.dataset, path) for path in images if images[path] is each] for each in (True, False)
    )
    answers = examples.answers(data.snapshot.edits, name)
    return Question(text, pictures=yes, answers=answers, unlike_pictures=no, concept=name)


def offer_embeddings(data: OpenDataset, name: str, search: Question | None, runs_jobs: bool) -> dict[str, str]:
    """Return the `offer` to compute the embeddings. Raises DatasetError where the page starts no job."""
    if runs_jobs:
        return {"offer": "No clip has an embedding yet. Computing them reads every clip once, in the background."}
    command = shlex.join(["clipmill", "concept", str(data.dataset), name, "--text", search.words if search else ""])
    raise DatasetError(f"no clip has an embedding yet; `{command}` computes them")


def create(data: OpenDataset, name: str, search: Question | None) -> None:
    """Define a concept by the words of a search, with its clip and its image as the first examples."""
    if search is None:
        raise DatasetError("search for words, a clip or an image first")
    if name in concept.stored_spec(data.dataset).concepts:
        raise DatasetError(f"there is a concept {name} already; choose another name, or refine that one")
    images = [(frame, True) for frame in search.pictures if isinstance(frame, np.ndarray)]
    given = concept.Definition(search.words, clips=dict.fromkeys(search.like, True), images=images)
    concept.define(data.dataset, name, given)


def state(browser: Browser, key: str, name: str) -> dict[str, Any]:
    """Return what the panel shows of a concept, whose ranking is the listing `key`."""
    result, answers = browser.result(key), examples.answers(browser.edits, name)
    if result.likeness is None:
        raise DatasetError("this list of clips is not that of a concept")
    answered = places_by_id(browser.scores, answers)
    places = result.places
    likeness = np.array([result.likeness.get(place, np.nan) for place in places.tolist()], np.float32)
    is_open = ~np.isin(places, list(answered.values()))
    asked = places[is_open][least_sure(likeness[is_open])[:_ASKED]]
    limit = crop_limit(browser.bounds)
    rows = browser.rows(asked.tolist(), COLUMNS)
    times = [display.delivered_time(row, limit) for row in rows]
    return {
        "name": name,
        "text": text_of(browser.data, name),
        "answers": answers,
        "likely": int((likeness >= LIKELY).sum()),
        "is_filter": browser.view.rule(name) is not None,
        "unapplied": _unapplied(browser, name, {answered[each]: answers[each] for each in answered}),
        "asked": [
            {
                "id": row["clip_id"],
                "place": row["place"],
                "uri": without_secrets(row["source_uri"]),
                "start": time["start_s"],
            }
            | {"duration": time["duration_s"], "media": display.shown_as_delivered(row, limit)["_media"]}
            for row, time in zip(rows, times, strict=True)
        ],
    }


def _unapplied(browser: Browser, name: str, answers: dict[int, bool]) -> int:
    """Return how many of these answers, by place, the stored column does not have."""
    if not answers or name not in browser.scores.clip_schema.names:
        return 0
    values = listing.values_at(browser.scores, np.array(list(answers)), [name]).column(0).to_numpy()
    return int(np.count_nonzero(values != list(answers.values())))


def use_as_filter(browser: Browser, name: str) -> dict[str, str]:
    """Write the column. Returns a `message`, or as `decide` the query of the Decide page with the new rule."""
    data, view = browser.data, browser.view
    text_of(data, name)
    decisions = [record["name"] for record in concept.apply(data.dataset, name)]
    if view.rule(name) is not None:
        return {"message": f"updated {', '.join([name, *(f'decision {each}' for each in decisions)])}"}
    filtered = view.with_rule(Rule(name, min=LIKELY))
    return {"decide": f"{filtered.query()}&{urlencode({'show': f'near:{name}'})}"}

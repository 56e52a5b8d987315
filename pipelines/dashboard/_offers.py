"""The link that a page shows in place of a message's command. It opens Browse, which asks before it starts a job."""

from urllib.parse import urlencode

from curation.advice import Remedy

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

"""What earlier releases stored differently of manual choices. The catalog's migrations may not import this package."""

from typing import Any

from pipelines.catalog.queries.cache import Catalog
from pipelines.choices import by_clip
from pipelines.choices.footage.rule import DECISION


def migrated_writes(catalog: Catalog, saved: dict[str, Any]) -> dict[str, Any]:
    """Return the record of an interrupted change as `Writes`.

    Earlier releases wrote the journal first, and noted only the parent of each clip that they had split off.
    """
    if "fields" in saved:
        return saved
    fields = {
        DECISION + name: {clip_id: chosen.get(parent) for clip_id, parent in saved.items()}
        for name, chosen in by_clip.manual_choices(catalog.dataset)
    }
    edits = catalog.edits.refresh()
    return {"after": edits.last_number, "fields": fields, "judged": list(edits.corrected)}

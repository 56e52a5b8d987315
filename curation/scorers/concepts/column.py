"""The score column of a concept."""

import pyarrow as pa

from curation.scoring.column import Column, Words

_DOC = "probability of the concept"


def concept_column(name: str, description: str | None, role: str | None = None) -> Column:
    """Return the column. `description` is the concept's text or question, and `role` that of the model that answers."""
    doc = f"{_DOC} “{description}”" if description else f"{_DOC} that its examples show"
    words = Words(name, low=f"not {name}", high=f"shows {name}")
    column = Column(name, unit="probability", doc=doc, role=role, words=words).storing_words()
    return column.recording_crop() if role else column.needing(("embedding",))


def is_concept(field: pa.Field) -> bool:
    """Whether a stored field holds the values of a concept."""
    return bool((field.metadata or {}).get(b"doc", b"").startswith(_DOC.encode()))

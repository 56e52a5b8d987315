"""`.job-filters.json`: the filters that the job last gave its decision. They tell a rerun what a person has changed."""

import json
from typing import Any, NamedTuple

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.migrations.run import read_migrated
from pipelines.errors import Refused
from pipelines.spec import Spec

NAME = ".job-filters.json"


class JobFilters(NamedTuple):
    """Rules by score, and `crop`.

    `asked` is what the spec said. `saved` is what the decision made of that, and None after an earlier release's run.
    """

    decision: str
    asked: dict[str, Any]
    saved: dict[str, Any] | None


def asked_filters(spec: Spec) -> dict[str, Any]:
    """Return the rules of the spec's decision, and `crop`."""
    decision = spec.decision.model_dump(mode="json")
    return dict(decision["rules"], crop=decision["crop"] or "off")


def read_job_filters(storage: Storage) -> JobFilters | None:
    """Raises Refused if the file is damaged."""
    try:
        return parse_record(JobFilters, read_migrated(storage, NAME), storage.url(NAME))
    except FileNotFoundError:
        return None
    except DamagedRecord:
        raise Refused(f"{storage.url(NAME)} is damaged; delete it, and run the command again") from None


def write_job_filters(storage: Storage, filters: JobFilters) -> None:
    storage.write(NAME, json.dumps(filters._asdict()).encode())

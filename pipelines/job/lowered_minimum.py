"""`.short-shots.json`: a dataset's `clips.min` was lowered, and some videos may still lack their short shots."""

import json
from typing import NamedTuple

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.errors import Refused

NAME = ".short-shots.json"


class Lowered(NamedTuple):
    """`clips.min` before and after, in seconds."""

    before_s: float
    now_s: float


def read_lowered(storage: Storage) -> Lowered | None:
    """Raises Refused if the file is damaged."""
    try:
        return parse_record(Lowered, storage.read(NAME), storage.url(NAME))
    except FileNotFoundError:
        return None
    except DamagedRecord:
        raise Refused(f"{storage.url(NAME)} is damaged; delete it, and lower clips.min once more") from None


def note_lowered(storage: Storage, before_s: float, now_s: float) -> None:
    """Call this before `job.yaml` gets the lower value."""
    lowered = read_lowered(storage) or Lowered(before_s, now_s)
    storage.write(NAME, json.dumps(lowered._replace(now_s=now_s)._asdict()).encode())

"""Read and write a dataset's `JobInputs`."""

import json
from dataclasses import asdict

from curation.dataset.job_inputs import FILE, JobInputs
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.migrations.run import read_migrated


def read_job_inputs(storage: Storage) -> JobInputs:
    """Return the record. Without one, an export has only the names of the files, and no column of an input."""
    try:
        return parse_record(JobInputs, read_migrated(storage, FILE), storage.url(FILE))
    except FileNotFoundError, DamagedRecord:
        return JobInputs()


def write_job_inputs(storage: Storage, inputs: JobInputs) -> None:
    """Replace the record. The caller holds the lock on the tables."""
    if inputs != read_job_inputs(storage):
        storage.write(FILE, json.dumps(asdict(inputs), indent=1).encode())

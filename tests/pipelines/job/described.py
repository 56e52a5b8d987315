"""What a job's inputs say about each source, as its worker is told; and archives to ask about."""

import io
import tarfile
import zipfile
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from curation.dataset.entries import Given
from curation.dataset.schema import CONTENT_ID
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import FORMAT_FILE
from pipelines.inputs.survey import survey
from pipelines.job._inputs import read_inputs
from pipelines.spec import parse_spec


def described(uri: Path | str, said: list[str] | None = None, **keys: Any) -> dict[str, list[tuple[Any, ...]]]:
    """(span, caption, columns) of each source's entries. `said` takes the warnings."""
    spec = parse_spec({"input": {"uris": [str(uri)], **keys}, "output": "/no/such/dataset"}, "test")
    named = read_inputs(spec, lambda progress: None)
    if said is not None:
        said += named.remarks
    work, found = survey(named, Dataset(spec.output)), {}
    for source in work.pending_sources():
        found[source.uri] = [
            (span, row.get("caption_source"), {key: row[key] for key in row if not key.startswith("caption_source")})
            for span, row in Given.loads(source.given).entries
        ]
    return found


def as_of_a_release(dataset: Path) -> None:
    """Take out of a dataset what 0.4 did not store."""
    (dataset / FORMAT_FILE).unlink()
    for path in (dataset / "sources").glob("*.parquet"):
        pq.write_table(pq.read_table(path).drop_columns([CONTENT_ID, "clipmill_version"]), path)


def filled(folder: Path, files: dict[str, bytes]) -> Path:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)
    return folder


def packed(path: Path, members: dict[str, bytes]) -> Path:
    path.parent.mkdir(exist_ok=True)
    if path.suffix == ".zip":
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, data in members.items():
                archive.writestr(name, data)
        return path
    with tarfile.open(path, "w:gz" if path.suffix == ".gz" else "w") as tar:
        for name, data in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return path

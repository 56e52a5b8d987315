"""The dataset whose rules and models a job keeps: its own, or for a new partition that of another one of its job."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

from curation.fetch.store_urls import are_same
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.spec._job import Spec
from pipelines.spec._reading import SpecError
from pipelines.spec.changes import stored_job

_MOST_NEIGHBOURS = 20  # folders that a new partition looks into; its parent may hold thousands of others


def earlier_dataset(spec: Spec) -> str:
    """Return `spec.output`, unless it has no clips yet and a partition of the same job in a folder beside it has."""
    if spec.input.partition is None:
        return spec.output
    with suppress(OSError, ValueError, ImportError):  # `open_output` names what is wrong with the output
        own = Storage(spec.output)
        if own.list("clips"):
            return spec.output
        parent = Storage(own.uri.rstrip("/").rpartition("/")[0])
        for place in map(parent.url, sorted(parent.folders(""))[:_MOST_NEIGHBOURS]):
            if _is_same_job(place, spec) and Storage(place).list("clips"):
                return place
    return spec.output


def stored_models(spec: Spec, columns: Mapping[str, str], schema: pa.Schema | None = None) -> Iterator[tuple[str, str]]:
    """Yield each role with the model of the first clip that has a value in its `_model` column."""
    dataset, roles = Dataset(earlier_dataset(spec)), list(columns)
    for name in dataset.part_files("clips"):
        if not roles:
            return
        clips = dataset.clip_part(name, [columns[role] for role in roles], schema)
        found = {role: pc.drop_null(clips[columns[role]]) for role in roles}
        yield from ((role, models[0].as_py()) for role, models in found.items() if len(models))
        roles = [role for role, models in found.items() if not len(models)]


def _is_same_job(place: str, spec: Spec) -> bool:
    """Whether this is another partition of the same inputs. The same one in another folder is a fresh start."""
    try:
        theirs = stored_job(place)
        number, total = theirs["input"]["partition"].split("/")
        has_same_inputs = are_same(theirs["input"]["uris"], spec.input.uris)
        profile = theirs["models"]["profile"]
    except SpecError, KeyError, TypeError, AttributeError, ValueError:
        return False
    own_number, own_total = str(spec.input.partition).split("/")
    is_other_partition = total == own_total and number != own_number
    return is_other_partition and has_same_inputs and profile == spec.models.profile

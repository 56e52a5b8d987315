"""The time and memory that rendering one clip of a dataset may take."""

from curation.data_files import read_yaml
from curation.lists.numbers import seconds, size_bytes
from curation.watchdog import Limits
from pipelines.catalog.dataset import Dataset

_DEFAULT_S = 3600.0  # as in a spec


def rendering_limits(dataset: Dataset) -> Limits:
    """`resources.timeout` and `resources.memory` of the dataset's job; the defaults where `job.yaml` has none."""
    try:
        resources = read_yaml(dataset.storage.read("job.yaml"))["resources"]
        timeout, memory = resources.get("timeout"), resources.get("memory")
        return Limits(seconds(timeout) if timeout else _DEFAULT_S, size_bytes(memory) if memory else None)
    except FileNotFoundError, ValueError, KeyError, TypeError, AttributeError:  # an export does not need the job
        return Limits(_DEFAULT_S)

"""What inputs name, and the bytes of one source, without a job."""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager

import pyarrow as pa

from curation.fetch.archives import Archives
from curation.fetch.local_file import fetched
from pipelines.inputs.found import Reading
from pipelines.inputs.sources import FOUND, find_described
from pipelines.spec.sections import Input


def find_sources(
    uris: Iterable[str],
    *,
    column: str = "uri",
    exclude: str | None = None,
    say: Callable[[str], None] = logging.warning,
) -> Iterator[pa.Table]:
    reading = Reading(Input.model_construct(uris=list(uris), column=column), say)
    return (found.select(FOUND.names) for found in find_described(reading, exclude))


@contextmanager
def local_copy(uri: str) -> Iterator[str]:
    with closing(Archives()) as archives, fetched(uri, {}, archives) as source:
        yield source.path

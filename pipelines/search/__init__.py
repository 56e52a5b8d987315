"""Search by content: the vector index, `find` and concepts. Jobs use only `front`."""

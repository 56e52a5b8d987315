"""What people say about clips: edits, corrections, joined columns, review and marks. Jobs use only `front`."""

"""The rows that readers see: the journal of manual edits, and the stored rows with its corrections."""

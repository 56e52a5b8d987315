"""How a job's results become part of its dataset: locks, commits and compaction."""

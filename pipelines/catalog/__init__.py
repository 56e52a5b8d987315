"""An open dataset: its clips, queries, decisions, edits and search."""

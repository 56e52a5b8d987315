"""A dataset opened for queries: its snapshot in DuckDB, its scores, and their one cache."""

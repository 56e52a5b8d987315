"""A run on a Ray cluster: its driver, and the ranks that it starts and restarts."""

"""Ranks, signals, hangs and restarts, under each launcher."""

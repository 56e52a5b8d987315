"""Ranks, signals, hangs and restarts, under each launcher."""

from curation.moved import former

__getattr__ = former(__name__, "model.training.launch.ranks")

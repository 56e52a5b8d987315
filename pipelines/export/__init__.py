"""Exports: WebDataset shards, and folders for other trainers."""

from curation.moved import former

__getattr__ = former(__name__, "pipelines.export.shards.write")

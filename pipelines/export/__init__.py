"""Exports: WebDataset shards, and folders for other trainers."""

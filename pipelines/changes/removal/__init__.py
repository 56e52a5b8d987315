"""Deleting from a dataset: whole videos (`remove`), and the media of dropped clips (`prune`)."""

"""The scorer interface, and what derives from it. The schema does, so nothing here imports `curation.dataset`."""

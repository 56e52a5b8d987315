"""Fingerprints, and the search for near-duplicates."""

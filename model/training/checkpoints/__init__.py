"""Saving, checking, resuming and exporting weights."""

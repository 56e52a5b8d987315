"""Saving, reading and comparing decisions."""

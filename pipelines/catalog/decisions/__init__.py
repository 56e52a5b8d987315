"""Saving, reading and comparing decisions, and the splits and sets that they use."""

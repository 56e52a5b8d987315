"""Trains the heads of `scores.checks`."""

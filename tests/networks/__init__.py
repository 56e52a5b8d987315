"""Trains the small networks whose weights are in the package."""

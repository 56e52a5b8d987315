"""Clips as data sets for the trainers that people use: one file a trainer, and what they share."""

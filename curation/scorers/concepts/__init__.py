"""Concepts: the probability that a clip shows something, from words, examples or a question."""

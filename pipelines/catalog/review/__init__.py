"""Checking a decision: the queue of its most doubtful verdicts, and the audit of a random sample."""

"""Checking a decision: its most doubtful verdicts, the audit of a random sample, and the marks that recur."""

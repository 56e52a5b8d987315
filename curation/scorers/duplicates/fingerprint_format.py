"""What the numbers of a fingerprint mean. Deciding reads them, and must not need the libraries that compute them."""

SIZE = 128
STILL = 96
"""The first numbers describe the mean frame; the others say how it changes."""
SAME = 0.8
"""Cosine above which two clips show the same view. Among 104 clips of the tuning videos, different videos stay below
0.5; the margin is for datasets of millions."""
COPY = 0.95
"""The lowest `near_duplicate` score of a clip whose fingerprint matches: a duplicate for every embedding model."""
PARTIAL_MATCH, COPY_MATCH = "partial", "copy"
"""The values of `nearest_match`."""

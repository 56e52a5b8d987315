"""What the numbers of a fingerprint mean. Deciding reads them, and must not need the libraries that compute them."""

SIZE = 128
STILL = 96
"""The first numbers describe the mean frame; the others say how it changes."""
COPY = 0.95
"""The lowest `near_duplicate` score of a clip whose fingerprint matches: a duplicate for every embedding model."""

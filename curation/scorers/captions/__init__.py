"""The captioners, and what merges their captions."""

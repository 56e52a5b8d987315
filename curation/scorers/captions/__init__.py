"""The captioners, and what merges their captions."""

from curation.moved import former

__getattr__ = former(__name__, "curation.scorers.captions.coca")
